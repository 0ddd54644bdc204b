/** Makes a page of each Markdown file that the site shows. The start page is the beginning of README.md. */
import { addresses, fileAt, ROOT, textOf } from '../sources.mjs'

const START = `---
pageClass: start
sidebar: false
aside: false
prev: false
next: false
search: false
---

`

const START_LINKS = `
[Getting started](lib/docs/start/getting-started.md) [See it running](/running) [Is it for you?](README.md#is-it-for-you)
`

export default {
  watch: [`${ROOT}/*.md`, `${ROOT}/lib/**/*.md`],
  paths: () => [
    { params: { page: 'index' }, content: START + firstSection(textOf('README.md')) + START_LINKS },
    ...addresses().map(page => ({ params: { page }, content: textOf(fileAt(page)) }))
  ]
}

function firstSection(text) {
  return text.slice(0, text.indexOf('\n## '))
}
