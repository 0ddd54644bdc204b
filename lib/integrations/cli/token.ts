/**
 * `page`: the word that opens the dashboard of an application.
 *
 * All processes with the secret of the mesh compute the same word. So this one asks nobody, and it works for a mesh of
 * one process too.
 */
import { Lock } from '../dashboard/token.ts'
import { type Call, textLines } from './call.ts'
import { joinMesh } from './connect.ts'

export async function token(call: Call): Promise<void> {
  const mesh = await joinMesh(call, { listen: false, discovery: [] })
  const word = await new Lock(mesh).word()
  await mesh.leave()
  call.show({
    json: { word },
    lines: [
      ...textLines([`The dashboard of the mesh '${mesh.name}' opens with this word:`, '']),
      { text: `  ${word}`, style: 'bold' },
      ...textLines([
        '',
        'Open the page in your application, usually at /cachemesh, and enter the word. Or add it to the address:',
        '',
        `  http://localhost:3000/cachemesh/#${word}`
      ])
    ]
  })
}
