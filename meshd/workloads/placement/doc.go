// Package placement answers questions about one cell: whether it suits a spec, whether it has room for it, and how it
// ranks in rendezvous hashing. Package decide combines the answers.
//
// Every answer depends only on replicated state, so all cells agree (EXEC-2).
package placement
