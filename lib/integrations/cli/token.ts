/**
 * `token`: prints the access token for the dashboard of an application.
 *
 * The token is derived from the secret of the mesh, so this command computes it without contacting any member.
 */
import { TokenGuard } from '../dashboard/token.ts'
import { type Call, textLines } from './call.ts'
import { joinMesh } from './connect.ts'

export async function token(call: Call): Promise<void> {
  const mesh = await joinMesh(call, { listen: false, discovery: [] })
  const accessToken = await new TokenGuard(mesh).token()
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
