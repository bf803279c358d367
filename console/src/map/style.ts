// The map's sources, layers and colors. Without a `glyphs` URL, MapLibre draws text with local fonts.

import type { ExpressionSpecification, LayerSpecification, StyleSpecification } from "maplibre-gl";
import type { Theme } from "../theme.js";

const PALETTES = {
  light: { water: "#e3eaf1", land: "#ffffff", coast: "#b4c0cd", ink: "#1d2b3f", paper: "#ffffff", accent: "#d6336c" },
  dark: { water: "#0c121b", land: "#1f2a39", coast: "#3a495e", ink: "#e6edf6", paper: "#111926", accent: "#ff7aa8" },
};
const FONT = ["Inter", "Segoe UI", "Helvetica Neue", "Arial", "sans-serif"];
const EMPTY = { type: "FeatureCollection", features: [] } as const satisfies GeoJSON.FeatureCollection;

/** Anchors that are nearer to each other are drawn as a group. */
export const CLUSTER_PX = 22;

/** Sources that the page fills. */
export type SourceName = "land" | "areas" | "borders" | "labels" | "anchors" | "results" | "pulses";

export function styleOf(theme: Theme): StyleSpecification {
  const source = { type: "geojson", data: EMPTY } as const;
  const clusterProperties = { count: ["+", ["get", "count"]], isMatch: ["any", ["get", "isMatch"]] };
  return {
    version: 8,
    sources: {
      land: { ...source, maxzoom: 8 },
      areas: { ...source, maxzoom: 22, tolerance: 0 },
      borders: { ...source, maxzoom: 22, tolerance: 0 },
      labels: source,
      anchors: { ...source, maxzoom: 22, cluster: true, clusterRadius: CLUSTER_PX, clusterMaxZoom: 21, clusterProperties },
      results: { ...source, maxzoom: 22 },
      pulses: { ...source, maxzoom: 22 },
    },
    layers: layersOf(theme),
  };
}

export function layersOf(theme: Theme): LayerSpecification[] {
  const { water, land, coast, paper } = PALETTES[theme];
  const muted = theme === "dark" ? "#7d8ca3" : "#74839a";
  // The outlines are exact to a few kilometers. Close up they would put anchors into the sea.
  const fading: ExpressionSpecification = ["interpolate", ["linear"], ["zoom"], 8, 1, 10, 0];
  return [
    {
      id: "water", type: "background",
      paint: { "background-color": ["interpolate", ["linear"], ["zoom"], 8, water, 10, land] },
    },
    { id: "land", type: "fill", source: "land", maxzoom: 10, paint: { "fill-color": land, "fill-antialias": false } },
    {
      id: "coast", type: "line", source: "land", maxzoom: 10,
      paint: { "line-color": coast, "line-width": 0.6, "line-opacity": fading },
    },
    {
      // Only the shards without a leader.
      id: "areas", type: "fill", source: "areas",
      paint: {
        "fill-color": "#e03131",
        // Of the whole layer: the cells' outlines overlap, and so close the hairline gaps between cells.
        "fill-layer-opacity": ["interpolate", ["linear"], ["zoom"], 4, 0.17, 10, 0.08],
      },
    },
    {
      id: "borders", type: "line", source: "borders", layout: { "line-cap": "square" },
      paint: { "line-color": muted, "line-width": 0.8 },
    },
    {
      id: "labels", type: "symbol", source: "labels",
      layout: {
        "text-field": ["get", "text"], "text-font": FONT, "text-size": 11, "text-max-width": 20,
        "text-variable-anchor": ["center", "top", "bottom", "left", "right", "top-left", "bottom-right", "top-right", "bottom-left"],
        "text-radial-offset": 2.2, "text-justify": "center",
      },
      paint: { "text-color": muted, "text-halo-color": paper, "text-halo-width": 1.5 },
    },
    ...anchorLayers(theme),
  ];
}

function anchorLayers(theme: Theme): LayerSpecification[] {
  const { ink, paper, accent } = PALETTES[theme];
  const isGroup: ExpressionSpecification = [">", ["get", "count"], 1];
  const color: ExpressionSpecification = ["case", ["get", "isMatch"], accent, ink];
  const ring = { "circle-opacity": 0, "circle-stroke-color": accent };
  return [
    {
      id: "anchors", type: "circle", source: "anchors", filter: ["!", isGroup],
      paint: { "circle-radius": 4, "circle-color": color, "circle-stroke-color": paper, "circle-stroke-width": 1.5 },
    },
    {
      id: "results", type: "circle", source: "results",
      paint: { "circle-radius": 4.5, "circle-color": accent, "circle-stroke-color": paper, "circle-stroke-width": 1.5 },
    },
    {
      id: "names", type: "symbol", source: "anchors", filter: ["!", isGroup], minzoom: 8,
      layout: { "text-field": ["get", "title"], "text-font": FONT, "text-size": 11, "text-anchor": "top", "text-offset": [0, 1.1], "text-padding": 1 },
      paint: { "text-color": ink, "text-halo-color": paper, "text-halo-width": 1.2 },
    },
    {
      id: "groups", type: "circle", source: "anchors", filter: isGroup,
      paint: {
        "circle-radius": ["step", ["get", "count"], 9, 10, 11, 100, 14, 1000, 18, 10_000, 21, 100_000, 24, 1_000_000, 29],
        "circle-color": paper, "circle-stroke-color": color, "circle-stroke-width": 1.2,
      },
    },
    {
      // Upper layers are placed first, so names and shards' labels avoid the counts. A single anchor has an invisible one.
      id: "counts", type: "symbol", source: "anchors",
      layout: {
        "text-field": ["number-format", ["get", "count"], { locale: "en-US" }],
        "text-font": FONT, "text-size": 11, "text-allow-overlap": true, "text-padding": 3,
      },
      paint: { "text-color": color, "text-opacity": ["case", isGroup, 1, 0] },
    },
    { id: "pulses", type: "circle", source: "pulses", paint: { ...ring, "circle-radius": 22, "circle-stroke-width": 2 } },
    {
      id: "selected", type: "circle", source: "results", filter: ["get", "isSelected"],
      paint: { ...ring, "circle-radius": 10, "circle-stroke-width": 2.5 },
    },
  ];
}
