package hostaccess

import (
	"fmt"
	"strings"

	"github.com/moby/sys/mountinfo"
)

// LocalMounts returns the mount table of this process.
func LocalMounts() (Mounts, error) {
	entries, err := mountinfo.GetMounts(nil)
	if err != nil {
		return nil, fmt.Errorf("read the mount table: %w", err)
	}

	var mounts Mounts
	for _, e := range entries {
		device := fmt.Sprintf("%d:%d", e.Major, e.Minor)
		mounts = append(mounts, Mount{
			ID: e.ID, Parent: e.Parent, Device: device, Root: e.Root, Point: e.Mountpoint,
			Type: e.FSType, Source: e.Source, Options: e.VFSOptions, IsIDMapped: strings.Contains(e.Options, "idmapped"),
		})
	}
	return mounts, nil
}
