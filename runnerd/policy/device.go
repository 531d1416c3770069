package policy

import (
	"fmt"
	"slices"

	"colloid.net/internal/workload"
	"colloid.net/internal/workload/syntax"
)

// Device grants containers a device node of the host, or the nodes in a directory.
type Device struct {
	Path     string
	ReadOnly bool
}

// deviceNever lists the devices that expose the host's memory and I/O ports.
var deviceNever = []string{"/dev/mem", "/dev/kmem", "/dev/port"}

func (p *parser) device(s *syntax.Statement) {
	words := s.Arguments
	readOnly := len(words) == 2 && words[1].Text == "read_only"
	wellFormed := len(words) == 1 || readOnly
	if s.Block || !wellFormed {
		p.errorf(s.Position, "expected device /dev/NAME [read_only], as in device /dev/ttyUSB0")
		return
	}

	path := words[0].Text
	if !workload.ValidDevicePath(path) || slices.Contains(deviceNever, path) {
		p.errorf(words[0].Position, "device %s cannot be given to containers, expected a clean path below /dev such as "+
			"/dev/ttyUSB0", syntax.Quote(path))
		return
	}

	if _, twice := p.policy.Containers.device(path); twice {
		p.errorf(words[0].Position, "device %s is given twice", syntax.Quote(path))
		return
	}
	if p.mayOffer(words[0]) {
		p.policy.Containers.Devices = append(p.policy.Containers.Devices, Device{Path: path, ReadOnly: readOnly})
	}
}

func (c *Containers) device(path string) (Device, bool) {
	i := slices.IndexFunc(c.Devices, func(d Device) bool { return d.Path == path })
	if i < 0 {
		return Device{}, false
	}
	return c.Devices[i], true
}

func (c *Containers) checkDevices(devices []workload.Device) error {
	for _, d := range devices {
		granted, listed := c.device(d.Path)
		switch {
		case !listed:
			return fmt.Errorf("host policy does not allow the device %s: %s", d.Path, Advice("device %s", syntax.Quote(d.Path)))
		case granted.ReadOnly && !d.ReadOnly:
			return fmt.Errorf("host policy allows only reading the device %s: add read_only=true to the workload", d.Path)
		}
	}

	return nil
}
