package policy

import (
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

	if slices.Contains(p.policy.Containers.Devices, Device{path, readOnly}) {
		p.errorf(words[0].Position, "device %s is given twice", syntax.Quote(path))
		return
	}
	if p.mayOffer(words[0]) {
		p.policy.Containers.Devices = append(p.policy.Containers.Devices, Device{Path: path, ReadOnly: readOnly})
	}
}
