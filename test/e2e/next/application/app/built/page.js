import { sharedMesh } from 'cachemesh'

/** The build renders this page, beside a process of the same mesh. */
export default async function Page() {
  return <p>{await members()}</p>
}

async function members() {
  'use cache'
  const mesh = await sharedMesh({ name: 'shop', listen: '127.0.0.1:0' })
  return `members: ${mesh.members.length}`
}
