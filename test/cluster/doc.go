// Package cluster runs real cells on one machine for colloid-lab, end-to-end tests and benchmarks. Each cell has its own
// launcher, daemons, workloads and state directory.
//
// # Networks
//
// As root, each cell has a network namespace, connected to a bridge in a separate switch namespace from which test
// requests are sent. The host's network is untouched. Without root, cells use 127.0.0.1, 127.0.0.2 and so on, and Cut
// is unavailable.
//
// # Processes
//
// Each cell runs under a keeper, a copy of the calling binary that acts as a subreaper, so that even detached workloads
// can be found and killed. Callers must call RunKeeper first in main or TestMain.
//
// Close removes everything, and Leftovers verifies that. Open and Stop act on a cluster of another process.
//
// # Hosts
//
// StartHosts boots whole Debian systems instead of cells, for tests of the package, its units and the commands that set
// up a cluster over SSH. Each has systemd, sshd and a disk that loses unsynced writes in a power cut.
package cluster
