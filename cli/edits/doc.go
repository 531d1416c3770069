// Package edits sends the changes of a host's files to the containers that have read-only copies of them.
//
// A deploy on a host records the source of each copy. The commands that make a program read its files, and a timer, then compare
// each source with its record, and sign a spec with the changes. The record has a hash of each file that was last sent.
// A rollback therefore stays until the host changes that file again, and so does a deploy from another machine.
//
// The sender runs as root without an operator. It reads no Compose file, and believes nothing that the daemon says about a
// workload without a signature that leads to the host's pinned root key.
package edits
