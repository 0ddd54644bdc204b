// An application with a thread for its keys. A bundler makes one file of it, and then the program of the thread is missing.
import { createMesh } from 'cachemesh'

createMesh({ name: 'bundled', listen: '127.0.0.1:0', discovery: [], thread: true }).then(
  mesh => mesh.leave().then(() => console.log('left')),
  error => console.log(error.code, error.message)
)
