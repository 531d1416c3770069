//go:build !linux

package move

func readSockets() sockets { return sockets{} }
