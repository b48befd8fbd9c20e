// Where the nodes of a graph are drawn: in layers from left to right, each task after all that it depends on.
//
// Pure. Layers are longest paths; the order inside a layer comes from the mean place of the neighbours, a few times to and fro
// (Sugiyama's barycentre method). A graph of more than `DRAWN_MAX` tasks is drawn by bundles: all tasks of one type in one layer.

const DRAWN_MAX = 300;
const LED_MAX = 1_000; // Of more edges, long ones go straight.
const SWEEPS = 4;
const GRID_COLUMNS = 5;

/** Task id → its layer, from 0. Edges that would close a circle cannot be in a graph that was accepted. */
function layersOf(nodes, edges) {
  const layer = new Map(nodes.map((node) => [node.id, 0]));
  const open = new Map(nodes.map((node) => [node.id, 0]));
  const after = new Map(nodes.map((node) => [node.id, []]));
  for (const { from, to } of edges) {
    if (!after.has(from) || !open.has(to)) continue;
    after.get(from).push(to);
    open.set(to, open.get(to) + 1);
  }
  const free = nodes.filter((node) => open.get(node.id) === 0).map((node) => node.id);
  for (let id = free.pop(); id !== undefined; id = free.pop()) {
    for (const next of after.get(id)) {
      layer.set(next, Math.max(layer.get(next), layer.get(id) + 1));
      open.set(next, open.get(next) - 1);
      if (open.get(next) === 0) free.push(next);
    }
  }
  return layer;
}

/** The graph as it is drawn: itself, or its bundles. A box is {id, layer, tasks}. */
function boxesOf(nodes, edges) {
  const layer = layersOf(nodes, edges);
  if (nodes.length <= DRAWN_MAX) {
    return { boxes: nodes.map((node) => ({ id: node.id, layer: layer.get(node.id), tasks: [node] })), links: edges };
  }
  const bundles = new Map();
  const bundleOf = new Map();
  for (const node of nodes) {
    const id = `${layer.get(node.id)} ${node.task_type}`;
    if (!bundles.has(id)) bundles.set(id, { id, layer: layer.get(node.id), tasks: [] });
    bundles.get(id).tasks.push(node);
    bundleOf.set(node.id, id);
  }
  const links = new Map(
    edges.map(
      ({ from, to }) => [`${bundleOf.get(from)}>${bundleOf.get(to)}`, { from: bundleOf.get(from), to: bundleOf.get(to) }],
    ),
  );
  return { boxes: [...bundles.values()], links: [...links.values()] };
}

function sweep(columns, near, place) {
  for (const column of columns) {
    const mean = new Map(
      column.map((box) => {
        const places = near.get(box.id).map((id) => place.get(id));
        return [box.id, places.length ? places.reduce((sum, one) => sum + one, 0) / places.length : place.get(box.id)];
      }),
    );
    column.sort((one, other) => mean.get(one.id) - mean.get(other.id));
    column.forEach((box, at) => place.set(box.id, at - (column.length - 1) / 2));
  }
}

/** Boxes without edges fill a grid row by row, because one long column would not fit on a screen. */
function grid(boxes) {
  const layers = Math.max(1, Math.min(GRID_COLUMNS, boxes.length));
  return {
    boxes: boxes.map((box, at) => ({ ...box, layer: at % layers, row: Math.floor(at / layers) })),
    links: [],
    layers,
    rows: Math.max(1, Math.ceil(boxes.length / layers)),
  };
}

/** Places where an edge passes a layer: it is led between the boxes instead of behind them. */
function passing({ from, to }, layer, columns) {
  const stops = [];
  for (let at = layer.get(from) + 1; at < layer.get(to); at += 1) {
    stops.push({ id: `${from} ${to} ${at}`, layer: at, tasks: [] });
    columns[at].push(stops.at(-1));
  }
  return stops;
}

/**
 * {boxes: [{id, layer, row, tasks}], links: [{from, to, stops: [{layer, row}]}], layers, rows}. Rows may be halves, so that
 * columns stand centred.
 */
export function arrange({ nodes, edges }) {
  const { boxes, links } = boxesOf(nodes, edges);
  if (links.length === 0) return grid(boxes);
  const layer = new Map(boxes.map((box) => [box.id, box.layer]));
  const columns = [];
  for (const box of boxes) (columns[box.layer] ??= []).push(box);
  const known = links.filter(({ from, to }) => layer.has(from) && layer.has(to));
  const led = known.map((link) => ({ ...link, stops: known.length <= LED_MAX ? passing(link, layer, columns) : [] }));
  const all = columns.flat();
  const place = new Map();
  for (const column of columns) column.forEach((box, at) => place.set(box.id, at - (column.length - 1) / 2));
  const before = new Map(all.map((box) => [box.id, []]));
  const after = new Map(all.map((box) => [box.id, []]));
  for (const { from, to, stops } of led) {
    const way = [from, ...stops.map((stop) => stop.id), to];
    for (let at = 1; at < way.length; at += 1) {
      before.get(way[at]).push(way[at - 1]);
      after.get(way[at - 1]).push(way[at]);
    }
  }
  for (let at = 0; at < SWEEPS; at += 1) {
    sweep(columns, before, place);
    sweep([...columns].reverse(), after, place);
  }
  const rows = Math.max(...columns.map((column) => column.length));
  for (const box of all) box.row = place.get(box.id) + (rows - 1) / 2;
  return { boxes, links: led, layers: columns.length, rows };
}
