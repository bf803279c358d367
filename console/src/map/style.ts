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
export const CLUSTER_PX = 28;

/** Sources that the page fills. */
export type SourceName = "land" | "areas" | "borders" | "labels" | "full" | "anchors" | "results" | "pulses";

export function styleOf(theme: Theme): StyleSpecification {
  const source = { type: "geojson", data: EMPTY } as const;
  const clusterProperties = { count: ["+", ["get", "count"]], more: ["max", ["get", "more"]] };
  return {
    version: 8,
    sources: {
      land: { ...source, maxzoom: 8 },
      areas: { ...source, maxzoom: 22, tolerance: 0 },
      borders: { ...source, maxzoom: 22, tolerance: 0 },
      labels: source,
      full: { ...source, maxzoom: 22 },
      anchors: { ...source, maxzoom: 22, cluster: true, clusterRadius: CLUSTER_PX, clusterMaxZoom: 21, clusterProperties },
      results: { ...source, maxzoom: 22 },
      pulses: { ...source, maxzoom: 22 },
    },
    layers: layersOf(theme),
  };
}

/** The pattern of a tile that holds more anchors than were read: gray dots, which suit both themes. */
export function stipple(): { width: number; height: number; data: Uint8Array } {
  const side = 16;
  const data = new Uint8Array(side * side * 4);
  for (let at = 0; at < side * side; at++) {
    const [x, y] = [at % side, Math.floor(at / side)];
    const away = Math.min(Math.hypot(x - 3.5, y - 3.5), Math.hypot(x - 11.5, y - 11.5));
    data.set([116, 131, 154, 105 * Math.max(0, Math.min(1, 2.3 - away))], at * 4);
  }
  return { width: side, height: side, data };
}

export function layersOf(theme: Theme): LayerSpecification[] {
  const { water, land, coast, ink, paper } = PALETTES[theme];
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
      id: "areas", type: "fill", source: "areas",
      paint: {
        "fill-color": ["to-color", ["coalesce", ["feature-state", "color"], coast]],
        // Of the whole layer: the cells' outlines overlap, and so close the hairline gaps between cells.
        "fill-layer-opacity": ["interpolate", ["linear"], ["zoom"], 4, 0.17, 10, 0.08],
      },
    },
    { id: "full", type: "fill", source: "full", paint: { "fill-pattern": "stipple", "fill-antialias": false } },
    {
      id: "borders", type: "line", source: "borders", layout: { "line-cap": "square" },
      paint: { "line-color": theme === "dark" ? "#7d8ca3" : "#74839a", "line-width": 1 },
    },
    {
      id: "labels", type: "symbol", source: "labels",
      layout: {
        "text-field": ["get", "text"], "text-font": FONT, "text-size": 12, "text-max-width": 20,
        "text-variable-anchor": ["center", "top", "bottom", "left", "right", "top-left", "bottom-right", "top-right", "bottom-left"],
        "text-radial-offset": 2.2, "text-justify": "center",
      },
      paint: { "text-color": ink, "text-halo-color": paper, "text-halo-width": 1.5 },
    },
    ...anchorLayers(theme),
  ];
}

function anchorLayers(theme: Theme): LayerSpecification[] {
  const { ink, paper, accent } = PALETTES[theme];
  const isGroup: ExpressionSpecification = [">", ["get", "count"], 1];
  const hasMore: ExpressionSpecification = ["==", ["get", "more"], 1];
  const ring = { "circle-opacity": 0, "circle-stroke-color": accent };
  return [
    {
      id: "anchors", type: "circle", source: "anchors", filter: ["!", isGroup],
      paint: { "circle-radius": 4, "circle-color": ink, "circle-stroke-color": paper, "circle-stroke-width": 1.5 },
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
        "circle-radius": ["case", hasMore, 18, ["step", ["get", "count"], 9, 10, 12, 100, 15]],
        "circle-color": ["case", hasMore, ink, paper],
        "circle-stroke-color": ["case", hasMore, paper, ink],
        "circle-stroke-width": 1.2,
      },
    },
    {
      // Upper layers are placed first, so names and shards' labels avoid the counts. A single anchor has an invisible one.
      id: "counts", type: "symbol", source: "anchors",
      layout: {
        "text-field": ["concat", ["get", "count"], ["case", hasMore, "+", ""]],
        "text-font": FONT, "text-size": 11, "text-allow-overlap": true, "text-padding": 3,
      },
      paint: { "text-color": ["case", hasMore, paper, ink], "text-opacity": ["case", isGroup, 1, 0] },
    },
    { id: "pulses", type: "circle", source: "pulses", paint: { ...ring, "circle-radius": 22, "circle-stroke-width": 2 } },
    {
      id: "selected", type: "circle", source: "results", filter: ["get", "isSelected"],
      paint: { ...ring, "circle-radius": 10, "circle-stroke-width": 2.5 },
    },
  ];
}
