// Package store implements `runnerd images`, the process that manages images, layers and container root file systems.
// It uses go.podman.io/storage for unpacking. runnerd starts it on demand, and it exits when idle to free its memory.
//
// A Store is a directory:
//
//	blobs/    downloads not yet unpacked, by digest; written by runnerd
//	layers/   unpacked layers, by chain ID
//	images/   one record per image, by digest
//	roots/    mounted root file systems, by instance name
//
// rpc.go defines the protocol with runnerd. The limits are RequestsMax, ImagesMax and RootsMax.
//
// The process has an empty network namespace, no_new_privs and only capabilitiesKept. Layers are sanitized by package
// layer and unpacked by a chrooted child.
//
// Imports are crash-safe. Layers are staged, synced and renamed, the image record is written last, and Open removes
// staged and unreferenced layers.
package store
