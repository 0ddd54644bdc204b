import { expect, it } from 'vitest'
import { Viewers } from '../../../lib/integrations/dashboard/viewers.ts'

it('a page that does not read is dropped, and its events are not kept', async () => {
  const watched: boolean[] = []
  const viewers = new Viewers(isWatched => watched.push(isWatched))
  const response = viewers.open([['hello', 1]], () => true)
  for (let i = 0; i < 100; i++) viewers.send('sample', i)
  expect(watched).toEqual([true, false])
  await expect(response.text()).rejects.toThrow('too slowly')
})

it('a page is closed when its server takes no more connections', async () => {
  let isServing = true
  const viewers = new Viewers(() => {})
  const response = viewers.open([['hello', 1]], () => isServing)
  viewers.send('sample', { a: 2 })
  isServing = false
  viewers.send('sample', { a: 3 })
  expect(await response.text()).toBe('event: hello\ndata: 1\n\nevent: sample\ndata: {"a":2}\n\n')
})

it('a page that reads gets all lines, also if many come in one turn', async () => {
  const viewers = new Viewers(() => {})
  const read = viewers.open([], () => true).text()
  for (let turn = 0; turn < 5; turn++) {
    for (let i = 0; i < 100; i++) viewers.send('line', i)
    await new Promise(setImmediate)
  }
  viewers.close()
  expect((await read).match(/event: line/g)).toHaveLength(500)
})
