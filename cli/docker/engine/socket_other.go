//go:build !linux

package engine

func isDenied(string) bool { return false }
