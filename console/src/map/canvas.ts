// The MapLibre map: draws what it is given, and reports moves and clicks. It makes no API calls.

import type { Feature, GeoJSON, Point } from "geojson";
import {
  type GeoJSONSource, Map as MapLibre, type MapMouseEvent, NavigationControl, ScaleControl, setWorkerUrl,
} from "maplibre-gl";
import { byId } from "../dom.js";
import { counted } from "../format.js";
import type { Theme } from "../theme.js";
import { positionOf } from "./anchors.js";
import { lonNear, type LonLat } from "./cells.js";
import { joinTiles, type Marker } from "./counts.js";
import { loadLand } from "./land.js";
import type { Circle } from "./photo.js";
import { axes, grid, gridStep, meters, type Subject, surroundings, svg, type Xy } from "./scene.js";
import { shapesOf, type Span } from "./shard-shapes.js";
import { CLUSTER_PX, layersOf, type SourceName, styleOf } from "./style.js";
import { type Bounds, LATITUDE_MAX } from "./tiles.js";

export interface DrawnShard extends Span {
  hasLeader: boolean;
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
const METERS_PER_DEGREE = 111_320;
const ZOOM_MAX = 22;
/** From here on the map has a grid, and groups only anchors whose dots would cover each other. */
const CLOSE_ZOOM = 17;
const CLOSE_CLUSTER_PX = 5;
/** Leaves room for a circle with six digits. */
const TILE_GROUP_PX = 52;

export class Canvas {
  private readonly map: MapLibre;
  private readonly ready: Promise<unknown>;
  private shards: DrawnShard[] = [];
  private labels: (LonLat | undefined)[] = [];
  private areas: LonLat[][][] = [];
  private pulseTimer = 0;
  private readonly scene = svg("svg.scene", { "aria-hidden": "true" });
  private subject: Subject | undefined;
  private isClose = false;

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
    this.map.getCanvasContainer().append(this.scene);
    this.map.on("move", () => this.drawScene());
    this.map.on("moveend", () => {
      this.regroup();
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

  get circle(): Circle {
    const [center, bounds] = [this.map.getCenter(), this.map.getBounds()];
    // A corner of a wider view may lie near its center again.
    const isWide = bounds.getEast() - bounds.getWest() > 180;
    const radiusM = isWide ? Infinity : Math.max(center.distanceTo(bounds.getNorthEast()), center.distanceTo(bounds.getSouthEast()));
    return { center: center.wrap().toArray(), radiusM };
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

  show({ west, south, east, north }: Bounds, maxZoom = ZOOM_MAX): void {
    const { clientWidth, clientHeight } = this.map.getContainer();
    const padding = Math.min(clientWidth, clientHeight) / 7;
    this.map.fitBounds([west, south, east, north], { padding, maxZoom, maxDuration: 1200, speed: 3 });
  }

  showAround([lon, lat]: LonLat, radiusM: number): void {
    const [south, north] = [-radiusM, radiusM].map((by) => Math.max(-LATITUDE_MAX, Math.min(LATITUDE_MAX, lat + by / METERS_PER_DEGREE)));
    this.show({ west: lon, east: lon, south: south ?? lat, north: north ?? lat });
  }

  setSubject(subject: Subject | undefined): void {
    this.subject = subject;
    this.drawScene();
  }

  /** Moves the map only if `position` is out of sight. */
  reveal(position: LonLat): void {
    const { west, south, east, north } = this.view;
    const [lon, lat] = [lonNear(position[0], (west + east) / 2), position[1]];
    if (lon < west || east < lon || lat < south || north < lat) this.map.easeTo({ center: position });
  }

  setShards(shards: DrawnShard[]): void {
    const bounds = (list: DrawnShard[]): string => list.map((it) => `${it.first}-${it.end}`).join();
    const looks = (list: DrawnShard[]): string => list.map((it) => `${it.label} ${String(it.hasLeader)}`).join();
    const before = this.shards;
    this.shards = shards;
    if (bounds(before) !== bounds(shards)) this.drawShapes();
    else if (looks(before) !== looks(shards)) this.drawLeaders();
  }

  /** `isMatch` draws them in the color of a search's results. */
  setMarkers(markers: Marker[], isMatch: boolean): void {
    const areTiles = markers.every((it) => it.title === undefined);
    const drawn = areTiles ? joinTiles(markers, TILE_GROUP_PX / (512 * 2 ** this.zoom)) : markers;
    this.fill("anchors", collection(drawn.map(({ position, count, title = "" }) => point(position, { count, title, isMatch }))));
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

  private regroup(): void {
    if (this.isClose === this.zoom >= CLOSE_ZOOM) return;
    this.isClose = !this.isClose;
    const options = { cluster: true, clusterRadius: this.isClose ? CLOSE_CLUSTER_PX : CLUSTER_PX };
    void this.ready.then(() => this.map.getSource<GeoJSONSource>("anchors")?.setClusterOptions(options));
  }

  /** The grid runs through the selected anchor. */
  private drawScene(): void {
    const { map, subject } = this;
    const position = positionOf(subject?.anchor);
    if (!subject || !position || this.zoom < CLOSE_ZOOM) {
      this.scene.replaceChildren();
      return;
    }
    const { clientWidth, clientHeight } = map.getContainer();
    const { lng, lat } = map.getCenter();
    const { x, y } = map.project([lonNear(position[0], lng), position[1]]);
    const origin: Xy = [x, y];
    const pixelsPerM = (512 * 2 ** this.zoom) / (360 * METERS_PER_DEGREE * Math.cos((lat * Math.PI) / 180));
    this.scene.replaceChildren(
      grid({ size: [clientWidth, clientHeight], origin, pixelsPerM }, false),
      ...surroundings(subject, origin, pixelsPerM),
      axes(subject.anchor, origin),
      svg("text.step", { x: 12, y: clientHeight - 40 }, `grid ${meters(gridStep(pixelsPerM))}`),
    );
  }

  private drawShapes(): void {
    const { areas, borders, labels } = shapesOf(this.shards, this.view, this.map.getZoom());
    // A label inside the only shard in sight would name a place that means nothing.
    this.labels = borders.length > 0 || this.zoom < 4 ? labels : [];
    this.areas = areas;
    this.fill("borders", { type: "MultiLineString", coordinates: borders });
    this.drawLeaders();
  }

  private drawLeaders(): void {
    this.fill("labels", collection(this.shards.flatMap(({ label }, at) => {
      const position = this.labels[at];
      return position ? [point(position, { text: label })] : [];
    })));
    const rings = this.shards.flatMap(({ hasLeader }, at) => (hasLeader ? [] : this.areas[at] ?? []));
    this.fill("areas", { type: "MultiPolygon", coordinates: rings.map((it) => [it]) });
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
      counted(this.areas.filter((it) => it.length > 0).length, "shard"),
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
