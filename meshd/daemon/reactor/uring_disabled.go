//go:build !giouring

package reactor

func openURing(*core) (Reactor, error) { return nil, errBuiltWithoutURing }
