// Package storage persists a cell's state in one directory:
//
//	cell_id         cell ID, secret, MAC and machine-id
//	incarnation     run number, raised and synced before Open returns; .copy is its second slot
//	cluster         cluster secret, joined flag, founder and local key
//	peers           up to 64 last known contacts
//	state.snapshot  replicated state; .previous is the older generation
//	writes.log      local writes since the snapshot; .previous is the older generation
//	inventory       which files exist, and the last durable log sequence number
//	joining         state of a pending join
//	*.damaged       corrupt files, kept for the operator
//	ballast         1 MiB released for small files when the disk is full
//	lock            held by the running daemon; contains its PID
//
// The log is append-only, the incarnation is overwritten, and the other files are replaced atomically.
// Each has a format version and a checksum. After a
// crash, Open finds either the old or the new content of each file, and every acknowledged write.
//
// One goroutine does all writing. Save methods queue a copy of their data and result in exactly one call to
// Options.Completed. The queue holds at most 1024 appends totaling 4 MiB, plus the latest value of each other file.
//
// A snapshot records the last log sequence number that it contains, so log rotation need not be atomic with it. The
// previous log is kept while the previous snapshot may need it.
package storage
