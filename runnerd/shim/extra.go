package shim

import (
	"fmt"
	"os"

	"golang.org/x/sys/unix"
)

// ExtraFirst is the descriptor number of Config.Extra[0] in the shim, stage and workload. It is above all their other
// descriptors.
const ExtraFirst = 200

// standardCount is the length of Config.Standard, if that is set.
const standardCount = 3

// extraMax bounds Config.Extra and Config.Standard together.
const extraMax = 24 + standardCount

// takeStandard removes the files of Config.Standard from the extra descriptors that the shim has inherited.
func (c *Config) takeStandard() {
	if !c.attached {
		return
	}
	c.extra, c.attached = c.extra-standardCount, false
	for i := range standardCount {
		c.Standard = append(c.Standard, os.NewFile(uintptr(ExtraFirst+c.extra+i), "standard"))
	}
}

// CloseStandard closes this process's copies of Standard, so that the other ends see when the workload closes its own.
func (c *Config) CloseStandard() {
	for _, file := range c.Standard {
		file.Close()
	}
	c.Standard = nil
}

// placeExtra stores descriptor at index ExtraFirst+number.
func placeExtra(files []uintptr, number int, descriptor uintptr) []uintptr {
	for len(files) <= ExtraFirst+number {
		files = append(files, ^uintptr(0)) // leave this descriptor closed in the child
	}
	files[ExtraFirst+number] = descriptor
	return files
}

// forwardExtra adds the extra descriptors of the shim to those of a stage.
func (c *Config) forwardExtra(files []uintptr) []uintptr {
	for i := range c.extra {
		files = placeExtra(files, i, uintptr(ExtraFirst+i))
	}
	return files
}

// dropExtra closes the shim's copies of the extra descriptors after the stage has inherited them.
func (c *Config) dropExtra() {
	for i := range c.extra {
		unix.Close(ExtraFirst + i)
	}
	c.extra = 0
}

// keepExtra makes the extra descriptors inheritable by the workload.
func (c *Config) keepExtra() error {
	for i := range c.extra {
		if _, err := unix.FcntlInt(uintptr(ExtraFirst+i), unix.F_SETFD, 0); err != nil {
			return fmt.Errorf("stage: extra descriptor %d: %w", i, err)
		}
	}
	return nil
}
