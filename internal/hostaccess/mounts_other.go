//go:build !linux

package hostaccess

// LocalMounts returns an empty table, because only a Linux machine can be a host.
func LocalMounts() (Mounts, error) { return nil, nil }
