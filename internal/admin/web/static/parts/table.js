// Lists that can be searched and sorted. Only their first rows are drawn, however many there are.

import { html, useMemo, useState } from "../base/lib.js";
import { byName, number } from "../base/format.js";
import { Empty } from "./parts.js";

/** Scroll lets a table that is too wide scroll by itself, also by keyboard. */
export const Scroll = ({ label, children }) =>
  html`<div class="scroll" role="group" aria-label=${label} tabindex="0">${children}</div>`;

export const Search = ({ label, value, onInput }) => html`
  <input type="search" aria-label=${label} placeholder=${label} value=${value}
    onInput=${(event) => onInput(event.target.value)} />
`;

/** matching returns the rows whose texts contain every word of a query. */
export function matching(rows, query, textsOf) {
  if (!query) return rows;
  const words = query.toLowerCase().split(/\s+/);
  return rows.filter((row) => {
    const all = textsOf(row).join(" ").toLowerCase();
    return words.every((word) => all.includes(word));
  });
}

/** usePages returns the first rows of a long list, and a button that shows more. */
export function usePages(rows, first) {
  const [most, setMost] = useState(first);
  const more = html`
    <p class="more">
      <span class="muted">Showing ${most} of ${number(rows.length)}</span>
      <button type="button" onClick=${() => setMost(most + 100)}>Show more</button>
    </p>
  `;
  return [rows.slice(0, most), rows.length > most && more];
}

function sorted(rows, column, descending) {
  if (!column) return rows;
  const compare = (a, b) => (typeof a === "string" ? byName(a, b) : a - b);
  return rows.toSorted((a, b) => (descending ? -1 : 1) * compare(column.sort(a), column.sort(b)));
}

/**
 * Table shows rows. A column has a `heading` and a function `cell`, and may have the class `kind`
 * and a function `sort`. A `query` is sought in the `texts` of each row. If the rows contain
 * buttons, `id` must identify a row, so that the focus stays with it. `none` and `advice` replace
 * an empty list.
 */
export function Table({ label, columns: listed, rows, query, texts, id, none, advice, first = 25 }) {
  const columns = listed.filter(Boolean);
  const [order, setOrder] = useState({});
  const sortedBy = columns.find((column) => column.heading === order.heading);
  const ordered = useMemo(() => sorted(rows, sortedBy, order.descending), [rows, order]);
  const found = useMemo(() => matching(ordered, query, texts), [ordered, query]);
  const [shown, more] = usePages(found, first);
  if (rows.length === 0) return html`<${Empty} title=${none}>${advice}<//>`;
  if (found.length === 0) return html`<${Empty} title="Nothing matches">Try fewer or shorter words.<//>`;

  function sortBy(column) {
    const isAmount = typeof column.sort(rows[0]) === "number";
    setOrder({ heading: column.heading, descending: column === sortedBy ? !order.descending : isAmount });
  }
  function heading(column) {
    const direction = order.descending ? "descending" : "ascending";
    const sortButton = html`
      <button type="button" aria-label="Sort by ${column.heading}" onClick=${() => sortBy(column)}>
        ${column.heading}
      </button>
    `;
    const text = html`<span class=${column.kind === "actions" ? "hidden" : ""}>${column.heading}</span>`;
    return html`
      <th scope="col" class=${column.kind} aria-sort=${column === sortedBy ? direction : undefined}>
        ${column.sort ? sortButton : text}
      </th>
    `;
  }
  const cell = (row, column) =>
    html`<td class=${column.kind} data-label=${column.heading}><div>${column.cell(row) || null}</div></td>`;

  return html`
    <${Scroll} label=${label}>
      <table class="list">
        <thead><tr>${columns.map(heading)}</tr></thead>
        <tbody>
          ${shown.map((row) => html`<tr key=${id?.(row)}>${columns.map((column) => cell(row, column))}</tr>`)}
        </tbody>
      </table>
    <//>
    ${more}
  `;
}

/** amountColumn returns a sortable column of numbers. */
export const amountColumn = (heading, amountOf, format = number) => ({
  heading,
  kind: "number",
  cell: (row) => format(amountOf(row)),
  sort: (row) => amountOf(row) ?? 0,
});
