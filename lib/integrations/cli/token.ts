/**
 * `token`: prints the access token for the dashboard of an application.
 *
 * All processes with the secret of the mesh compute the same token. So this one asks nobody, and it works for a mesh of
 * one process too.
 */
import { Lock } from '../dashboard/token.ts'
import { type Call, textLines } from './call.ts'
import { joinMesh } from './connect.ts'

export async function token(call: Call): Promise<void> {
  const mesh = await joinMesh(call, { listen: false, discovery: [] })
  const accessToken = await new Lock(mesh).token()
  await mesh.leave()
  call.show({
    json: { token: accessToken },
    lines: [
      ...textLines([`The access token for the dashboard of the mesh '${mesh.name}':`, '']),
      { text: `  ${accessToken}`, style: 'bold' },
      ...textLines([
        '',
        'Open the dashboard in your application, usually at /cachemesh, and enter the token. Or add it to the address:',
        '',
        `  http://localhost:3000/cachemesh/#${accessToken}`
      ])
    ]
  })
}
