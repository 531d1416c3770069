//go:build !linux

package safepath

// Enter fails with ErrNoView.
func (Snapshot) Enter(func() error) error { return ErrNoView }

// Enter fails with ErrNoView.
func (Showing) Enter(func(directory string) error) error { return ErrNoView }
