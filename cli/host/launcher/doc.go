// Package launcher starts and supervises a cell's processes: meshd and the helpers. It opens no network socket, holds
// no cluster state and parses no network input.
//
// # Processes
//
// Each child inherits a launcher socket (see package ipc/launch), over which the launcher connects meshd to each helper
// after either starts. A child that exits is restarted with a backoff that doubles from 100 ms to 10 s and resets after
// a 30 s run. If the launcher dies, the children see EOF and exit. Workloads keep running and are adopted at the next
// start.
//
// Two exit statuses prevent a restart. After launch.ExitLeft from meshd, the launcher stops the helpers and exits.
// After launch.ExitMisconfigured, a helper stays down; from meshd, it also stops the launcher.
//
// # Directories
//
// The launcher's user, normally root, owns the state root. Each child has its own subdirectory, so a compromised meshd
// cannot replace files that a helper trusts. The API socket is in the run directory, owned by meshd's user with mode
// 0750. The launcher holds a flock on launcher.lock, which contains its PID.
//
// # Privileges
//
// When started by root, meshd runs as an unprivileged user with an empty capability bounding set and no_new_privs. Each
// helper has only the capabilities in its Confinement. Otherwise, everything runs as the launcher's user.
package launcher
