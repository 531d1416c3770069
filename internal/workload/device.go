package workload

import (
	"cmp"
	"slices"
	"strings"
	"unicode"

	"colloid.net/internal/workload/syntax"
)

// Device is a device node of the host, or a directory of nodes, that a container needs. The container runs only on a
// host that has the device and whose policy grants it under exactly this path.
type Device struct {
	Path     string // on the host
	Target   string // in the container; empty means Path
	ReadOnly bool
}

// DevicesMax limits Container.Devices.
const DevicesMax = 64

const deviceUsage = "/dev/NAME [/dev/TARGET] [read_only=true]"

// ContainerPath returns the path at which the container finds the device.
func (d Device) ContainerPath() string { return cmp.Or(d.Target, d.Path) }

// builtinDevices are the entries of /dev that every container has of its own.
var builtinDevices = strings.Fields("null zero full random urandom tty fd stdin stdout stderr ptmx pts shm mqueue")

// ValidDevicePath reports whether path is a clean path below /dev, without white space, that every container does not
// already have.
func ValidDevicePath(path string) bool {
	name, found := strings.CutPrefix(path, "/dev/")
	first, _, _ := strings.Cut(name, "/")
	isClean := validPath(path) && !strings.ContainsFunc(path, unicode.IsSpace)
	return found && isClean && !slices.Contains(builtinDevices, first)
}

func readDevice(r *blockReader, s *syntax.Statement) {
	d := Device{Path: s.Arguments[0].Text}
	options := s.Arguments[1:]
	if len(options) > 0 && strings.HasPrefix(options[0].Text, "/") {
		if options[0].Text != d.Path {
			d.Target = options[0].Text
		}
		options = options[1:]
	}

	r.options(options, deviceUsage, func(name string, value syntax.Word) bool {
		if name == "read_only" {
			d.ReadOnly = r.boolean(value)
		}
		return name == "read_only"
	})

	r.place(s)
	r.spec.Container.Devices = append(r.spec.Container.Devices, d)
}

func (d Device) words() []string {
	words := []string{syntax.Quote(d.Path)}
	if d.Target != "" {
		words = append(words, syntax.Quote(d.Target))
	}
	if d.ReadOnly {
		words = append(words, "read_only=true")
	}
	return words
}

func (c *Container) checkDevices(l *problems) {
	for i, d := range c.Devices[:min(len(c.Devices), DevicesMax+1)] {
		sameTarget := func(other Device) bool { return other.ContainerPath() == d.ContainerPath() }
		switch {
		case i == DevicesMax:
			l.add("device", i, "%d devices, expected at most %d", len(c.Devices), DevicesMax)
		case !ValidDevicePath(d.Path) || !ValidDevicePath(d.ContainerPath()) || d.Target == d.Path:
			l.add("device", i, "cannot provide %q as %q, expected clean paths below /dev that containers do not "+
				"already have, such as /dev/ttyUSB0", d.Path, d.ContainerPath())
		case slices.ContainsFunc(c.Devices[:i], sameTarget):
			l.add("device", i, "%s is given twice; remove one", d.ContainerPath())
		}
	}
}

// encodeDevices writes one record for each device: a read-only flag, the host path, a zero byte and the target.
func encodeDevices(w *tlvWriter, kind byte, s *Spec) {
	for _, d := range s.Container.Devices {
		var readOnly byte
		if d.ReadOnly {
			readOnly = 1
		}
		w.put(kind, append([]byte{readOnly}, d.Path+"\x00"+d.Target...))
	}
}

func decodeDevice(r *reader, s *Spec) {
	d := Device{ReadOnly: r.byte() != 0}
	d.Path, d.Target, _ = strings.Cut(r.remainder(), "\x00")
	s.Container.Devices = append(s.Container.Devices, d)
}
