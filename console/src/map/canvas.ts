// The MapLibre map: draws what it is given, and reports moves and clicks. It makes no API calls.

import type { Feature, GeoJSON, Point } from "geojson";
import {
  type GeoJSONSource, Map as MapLibre, type MapMouseEvent, NavigationControl, ScaleControl, setWorkerUrl,
} from "maplibre-gl";
import { byId } from "../dom.js";
import { counted } from "../format.js";
import type { Theme } from "../theme.js";
import { positionOf, titleOf } from "./anchors.js";
import { lonNear, type LonLat } from "./cells.js";
import { loadLand } from "./land.js";
import { shapesOf, type Span } from "./shard-shapes.js";
import { layersOf, type SourceName, stipple, styleOf } from "./style.js";
import type { Bounds } from "./tiles.js";
import type { LoadedTile } from "./viewport.js";

export interface DrawnShard extends Span {
  color: string;
  label: string;
}

export interface CanvasListener {
  onMove: () => void;
  onPick: (position: LonLat) => void;
}

interface Settings {
  tilesUrl: string | null;
  tilesAttribution: string | null;
}

const PULSE_MS = 1500;

export class Canvas {
  private readonly map: MapLibre;
  private readonly ready: Promise<unknown>;
  private shards: DrawnShard[] = [];
  private labels: (LonLat | undefined)[] = [];
  private pulseTimer = 0;

  /** Throws if the browser has no WebGL 2. */
  constructor(theme: Theme, private readonly listener: CanvasListener) {
    setWorkerUrl(new URL("maplibre-worker.js", location.href).href);
    const container = byId("map");
    this.map = new MapLibre({
      container, style: styleOf(theme), center: [10, 25], zoom: Math.log2(Math.max(512, container.clientWidth) / 512),
      attributionControl: false, dragRotate: false, maxPitch: 0, fadeDuration: 0,
    });
    this.map.touchZoomRotate.disableRotation();
    this.map.keyboard.disableRotation();
    this.map.addControl(new NavigationControl({ showCompass: false }), "top-right");
    this.map.addControl(new ScaleControl({}), "bottom-left");
    this.ready = new Promise((resolve) => this.map.once("style.load", resolve));
    void this.ready.then(() => this.map.addImage("stipple", stipple(), { pixelRatio: 2 }));
    this.map.on("moveend", () => {
      this.drawShapes();
      listener.onMove();
    });
    this.map.on("click", (event) => this.click(event));
    this.map.on("mouseenter", ["groups", "anchors"], () => container.classList.add("pointing"));
    this.map.on("mouseleave", ["groups", "anchors"], () => container.classList.remove("pointing"));
    this.map.on("idle", () => this.describe());
    this.map.getCanvas().addEventListener("keydown", (event) => {
      if (event.key === "Enter") listener.onPick(this.map.getCenter().wrap().toArray());
    });
    this.drawBackground().catch(() => byId("credit").prepend("The background could not be loaded · "));
  }

  get view(): Bounds {
    const bounds = this.map.getBounds();
    return { west: bounds.getWest(), south: bounds.getSouth(), east: bounds.getEast(), north: bounds.getNorth() };
  }

  get zoom(): number {
    return this.map.getZoom();
  }

  setTheme(theme: Theme): void {
    void this.ready.then(() => {
      for (const { id, paint } of layersOf(theme)) {
        for (const [name, value] of Object.entries(paint ?? {})) this.map.setPaintProperty(id, name as never, value as never);
      }
    });
  }

  show({ west, south, east, north }: Bounds, maxZoom = 19): void {
    const { clientWidth, clientHeight } = this.map.getContainer();
    const padding = Math.min(clientWidth, clientHeight) / 5;
    this.map.fitBounds([west, south, east, north], { padding, maxZoom, maxDuration: 1200, speed: 3 });
  }

  /** Moves the map only if `position` is out of sight. */
  reveal(position: LonLat): void {
    const { west, south, east, north } = this.view;
    const [lon, lat] = [lonNear(position[0], (west + east) / 2), position[1]];
    if (lon < west || east < lon || lat < south || north < lat) this.map.easeTo({ center: position });
  }

  setShards(shards: DrawnShard[]): void {
    const bounds = (list: DrawnShard[]): string => list.map((it) => `${it.first}-${it.end}`).join();
    const looks = (list: DrawnShard[]): string => list.map((it) => it.color + it.label).join();
    const before = this.shards;
    this.shards = shards;
    if (bounds(before) !== bounds(shards)) this.drawShapes();
    else if (looks(before) !== looks(shards)) this.drawLeaders();
  }

  /** A tile with more anchors than were read is dotted and gets one marker: its first ids are no fair sample. */
  setAnchors(tiles: LoadedTile[]): void {
    const features = new Map<string, Feature>();
    for (const { tile, anchors, hasMore } of tiles) {
      const last = positionOf(anchors.at(-1));
      if (hasMore && last) {
        features.set(tile.key, point(last, { count: anchors.length, more: 1 }));
        continue;
      }
      for (const anchor of anchors) {
        const position = positionOf(anchor);
        if (position) features.set(anchor.id, point(position, { count: 1, more: 0, title: titleOf(anchor) }));
      }
    }
    this.fill("anchors", collection([...features.values()]));
    const squares = tiles.filter((it) => it.hasMore).map(({ tile: { west, south, east, north } }) => (
      [[[west, south], [east, south], [east, north], [west, north], [west, south]]]
    ));
    this.fill("full", { type: "MultiPolygon", coordinates: squares });
  }

  setResults(results: { position: LonLat; isSelected: boolean }[]): void {
    this.fill("results", collection(results.map(({ position, isSelected }) => point(position, { isSelected }))));
  }

  /** Draws a ring around each position for a moment. */
  pulse(positions: LonLat[]): void {
    this.fill("pulses", collection(positions.map((it) => point(it, {}))));
    clearTimeout(this.pulseTimer);
    this.pulseTimer = window.setTimeout(() => this.fill("pulses", collection([])), PULSE_MS);
  }

  private async drawBackground(): Promise<void> {
    const settings = fetch("settings.json").then((response) => response.json() as Promise<Settings>);
    const [land, { tilesUrl, tilesAttribution }] = await Promise.all([loadLand(), settings, this.ready]);
    this.fill("land", land);
    if (!tilesUrl) return;
    this.map.addSource("tiles", { type: "raster", tiles: [tilesUrl], tileSize: 256, maxzoom: 19 });
    this.map.addLayer({ id: "tiles", type: "raster", source: "tiles" }, "areas");
    if (tilesAttribution) byId("credit").prepend(`${tilesAttribution} · `);
  }

  private drawShapes(): void {
    const { areas, borders, labels } = shapesOf(this.shards, this.view, this.map.getZoom());
    // A label inside the only shard in sight would name a place that means nothing.
    this.labels = borders.length > 0 || this.zoom < 4 ? labels : [];
    this.fill("areas", collection(areas.map((rings, id) => (
      { type: "Feature", id, properties: {}, geometry: { type: "MultiPolygon", coordinates: rings.map((it) => [it]) } }
    ))));
    this.fill("borders", { type: "MultiLineString", coordinates: borders });
    this.drawLeaders();
  }

  private drawLeaders(): void {
    this.fill("labels", collection(this.shards.flatMap(({ label }, at) => {
      const position = this.labels[at];
      return position ? [point(position, { text: label })] : [];
    })));
    void this.ready.then(() => {
      this.shards.forEach(({ color }, id) => this.map.setFeatureState({ source: "areas", id }, { color }));
    });
  }

  private fill(name: SourceName, content: GeoJSON): void {
    void this.ready.then(() => this.map.getSource<GeoJSONSource>(name)?.setData(content));
  }

  private click({ point: { x, y }, lngLat }: MapMouseEvent): void {
    const [hit] = this.map.queryRenderedFeatures([[x - 3, y - 3], [x + 3, y + 3]], { layers: ["groups", "anchors", "results"] });
    const zoom = this.map.getZoom();
    if (hit?.layer.id === "groups" && zoom < 20) this.map.easeTo({ center: lngLat, zoom: zoom + 2 });
    else this.listener.onPick(lngLat.wrap().toArray());
  }

  /** Tells screen readers what is drawn. */
  private describe(): void {
    const drawn = (layer: string, key: (it: Feature) => unknown): number => (
      new Set(this.map.queryRenderedFeatures({ layers: [layer] }).map(key)).size
    );
    const place = (it: Feature): string => (it.geometry as Point).coordinates.join();
    const parts = [
      counted(drawn("anchors", place), "single anchor"),
      counted(drawn("groups", place), "group"),
      counted(drawn("areas", (it) => it.id), "shard"),
    ];
    const keys = "Arrow keys move it, plus and minus zoom, Enter finds the anchors nearest to its center.";
    this.map.getCanvas().setAttribute("aria-label", `Map with ${parts.join(", ")}. ${keys}`);
  }
}

function point(coordinates: LonLat, properties: Record<string, unknown>): Feature {
  return { type: "Feature", properties, geometry: { type: "Point", coordinates } };
}

function collection(features: Feature[]): GeoJSON {
  return { type: "FeatureCollection", features };
}
