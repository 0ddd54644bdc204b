/**
 * Draws a chart above each table that contains only numbers, such as those of the benchmarks. The numbers come from the
 * table, which stays below the chart.
 */
const NUMBER = /^([\d,.]+)( ?%| ms| µs)?$/
/** The columns of cachemesh have the accent colour. */
const OWN = /^cachemesh$|^by a socket file$|: cachemesh$/
/** A ratio has another unit than its neighbours. */
const WITHOUT_BAR = 'Ratio'

export function charts(markdown) {
  markdown.core.ruler.push('charts', state => {
    const { tokens, env } = state
    for (let end = tokens.length - 1; end >= 0; end--) {
      if (tokens[end].type !== 'table_close') continue
      const begin = tokens.findLastIndex(({ type }, i) => i < end && type === 'table_open')
      const [head, ...rows] = rowsOf(tokens.slice(begin, end))
      if (!rows.every(([, ...cells]) => cells.every(({ content }) => content === '' || NUMBER.test(content)))) continue
      const render = ({ children }) => markdown.renderer.render(children, markdown.options, env)
      const chart = rows.map(row => barsOf(head, row, render)).join('')
      tokens.splice(end + 1, 0, html(state, '</details>'))
      tokens.splice(begin, 0, html(state, `<div class="chart">${chart}</div><details><summary>As a table</summary>`))
    }
  })
}

/** The cells of each row, the names of the columns first. */
function rowsOf(tokens) {
  const rows = []
  for (const { type, ...token } of tokens) {
    if (type === 'tr_open') rows.push([])
    if (type === 'inline') rows.at(-1).push(token)
  }
  return rows
}

/** The longest bar of a row has the full width. A percentage is a part of the full width. */
function barsOf([, ...names], [title, ...cells], render) {
  const bars = names.flatMap((name, i) => {
    const [, number, unit] = NUMBER.exec(cells[i].content) ?? []
    if (number === undefined || name.content === WITHOUT_BAR) return []
    return [{ name, text: cells[i].content, value: Number(number.replaceAll(',', '')), isPart: unit?.trim() === '%' }]
  })
  const longest = Math.max(...bars.map(({ value, isPart }) => (isPart ? 100 : value)))
  const lines = bars.map(({ name, text, value }) => {
    const own = OWN.test(name.content) ? ' class="own"' : ''
    return `<li${own}><span>${render(name)}</span><i style="--part: ${value / longest}"></i><b>${text}</b></li>`
  })
  const goesOn = title.content.startsWith('the same') ? ' class="goes-on"' : ''
  return `<section${goesOn}><p>${render(title)}</p><ul>${lines.join('')}</ul></section>`
}

function html({ Token }, content) {
  return Object.assign(new Token('html_block', '', 0), { content })
}
