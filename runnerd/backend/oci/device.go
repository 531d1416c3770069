package oci

import (
	"fmt"
	"io/fs"
	"path/filepath"
	"strings"
	"syscall"

	"colloid.net/internal/workload"
	"colloid.net/runnerd/sandbox"
)

// DeviceNodes returns the nodes that a device stands for now: itself, or those below it if it is a directory. The path
// may be a symbolic link, such as those in /dev/serial/by-id. Links inside a directory are ignored, because they may
// lead to devices that were not granted.
func DeviceNodes(d workload.Device) (nodes []sandbox.Device, err error) {
	root, err := filepath.EvalSymlinks(d.Path)
	if err != nil {
		return nil, fmt.Errorf("find device %s: %w", d.Path, err)
	}

	err = filepath.WalkDir(root, func(path string, entry fs.DirEntry, err error) error {
		if err != nil || entry.Type()&fs.ModeDevice == 0 {
			return err
		}

		info, err := entry.Info()
		if err != nil {
			return err
		}

		nodes = append(nodes, sandbox.Device{
			Target:   d.ContainerPath() + strings.TrimPrefix(path, root),
			Block:    info.Mode()&fs.ModeCharDevice == 0,
			Number:   info.Sys().(*syscall.Stat_t).Rdev,
			ReadOnly: d.ReadOnly,
		})

		return nil
	})
	if err != nil {
		return nil, fmt.Errorf("list device %s: %w", d.Path, err)
	}

	if len(nodes) == 0 {
		return nil, fmt.Errorf("%s is neither a device nor a directory with devices", d.Path)
	}

	return nodes, nil
}

// deviceNodesOf returns the nodes of all devices of a container.
func deviceNodesOf(c *workload.Container) (all []sandbox.Device, err error) {
	for _, d := range c.Devices {
		nodes, err := DeviceNodes(d)
		if err != nil {
			return nil, err
		}
		all = append(all, nodes...)
	}

	if len(all) > sandbox.DevicesMax {
		return nil, fmt.Errorf("the devices have %d nodes, expected at most %d: name single nodes instead of a directory",
			len(all), sandbox.DevicesMax)
	}

	return all, nil
}
