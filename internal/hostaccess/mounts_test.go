package hostaccess

import "testing"

func TestOwnDirectoriesAreKnownByDeviceAndRoot(t *testing.T) {
	table := Mounts{
		{ID: 1, Device: "0:30", Root: "/@", Point: "/"},
		{ID: 2, Parent: 1, Device: "0:30", Root: "/", Point: "/pool"},
		{ID: 3, Parent: 1, Device: "8:32", Root: "/", Point: "/srv/state/lib"}, // the next mount hides it
		{ID: 4, Parent: 1, Device: "254:0", Root: "/", Point: "/srv/state"},
		{ID: 5, Parent: 1, Device: "254:0", Root: "/lib", Point: "/var/lib/colloid"},
		{ID: 6, Parent: 1, Device: "8:16", Root: "/", Point: "/disk"},
		{ID: 7, Parent: 6, Device: "0:30", Root: "/@/etc/colloid/backup.policy", Point: "/disk/app/policy"},
		{ID: 8, Parent: 1, Device: "0:50", Root: "/", Point: "/mnt/view", Type: "overlay", Options: "ro,lowerdir=/opt:/srv/state"},
	}

	for path, isOwn := range map[string]bool{
		"/srv": true, "/srv/state/lib/meshd": true, "/pool": true, "/pool/@/etc": true, "/disk/app": true, "/etc/colloid/new": true,
		"/srv/media": false, "/srv/state/library": false, "/pool/@media": false, "/disk/lib": false,
		"/mnt": true, "/mnt/view/lib/meshd": true, "/mnt/view/library": false,
	} {
		if err := table.RefuseOwn(path); (err != nil) != isOwn {
			t.Errorf("%s: got %v", path, err)
		}
	}
}
