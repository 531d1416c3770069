// Package image provides runnerd with images, container root file systems and Wasm modules.
//
// A Client coordinates two kinds of child process, so that runnerd itself never parses untrusted content:
//   - `runnerd images` (package store) unpacks, mounts and removes images. It has no network, starts on demand and
//     exits when idle.
//   - `runnerd fetch` (package registry) runs once per pull, as a dedicated user without capabilities. It accesses only
//     the descriptors passed to it.
//
// For each blob that the fetcher requests, the Client passes it a size-limited file in blobs/, resuming any partial
// download. After the fetcher exits, the store verifies every digest again and unpacks the layers.
//
// At most pullsAtOnce pulls run concurrently, one per digest, and a slow pull yields to queued ones. Everything except
// Module requires root.
package image
