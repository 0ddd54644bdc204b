/** Makes a page of each Markdown file that the site shows, and the home page with the first example of README.md. */
import { addresses, fileAt, ROOT, textOf } from '../sources.mjs'

const HOME = '.vitepress/home.md'

export default {
  watch: [`${ROOT}/*.md`, `${ROOT}/lib/**/*.md`, `${ROOT}/${HOME}`],
  paths: () => [
    { params: { page: 'index' }, content: textOf(HOME).replace('<!-- example -->', firstExample) },
    ...addresses().map(page => ({ params: { page }, content: textOf(fileAt(page)) }))
  ]
}

function firstExample() {
  const [example] = /^```ts.*?^```/ms.exec(textOf('README.md')) ?? []
  if (example === undefined) throw new Error('README.md has no TypeScript example, and the home page needs one.')
  return example
}
