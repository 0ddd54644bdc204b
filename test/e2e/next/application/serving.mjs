// A process that serves users while the application is built.
import { createMesh } from 'cachemesh'

await createMesh({ name: 'shop', listen: '127.0.0.1:0' })
console.log('ready')
