package oci

import (
	"path/filepath"
	"strconv"
	"strings"

	"colloid.net/ipc/runnerpb"
	"colloid.net/runnerd/record"
)

// saveExposedPorts records the ports that the image declares with EXPOSE, so that they survive a restart of runnerd.
func saveExposedPorts(r record.Record, ports []string) {
	for _, port := range ports {
		number := strings.TrimSuffix(port, "/tcp")
		if _, err := strconv.ParseUint(number, 10, 16); err == nil && len(r["exposed"]) < runnerpb.CheckedPortsMax {
			r.Add("exposed", number)
		}
	}
}

// ExposedPorts returns the TCP ports that the image of the container in directory declares.
func ExposedPorts(directory string) (ports []uint32) {
	r, _ := record.Load(filepath.Join(directory, fileContainer))
	for _, text := range r["exposed"] {
		if port, err := strconv.ParseUint(text, 10, 16); err == nil {
			ports = append(ports, uint32(port))
		}
	}
	return ports
}
