package livedir

import (
	"encoding/json"
	"os"
	"path/filepath"
	"slices"
	"testing"

	"colloid.net/internal/hostaccess"
)

var shopData = Directory{Path: "/srv/shop/data", Group: "shop-data-0", Volume: "shop-data"}

func TestNextStep(t *testing.T) {
	disk := hostaccess.Mount{ID: 1, Parent: 0, Device: "8:1", Root: "/", Point: "/", Type: "ext4"}
	guard := hostaccess.Mount{ID: 2, Parent: 1, Device: "8:1", Root: shopData.Path, Point: shopData.Path, Type: "ext4", IsIDMapped: true}
	volume := func(device, root string) hostaccess.Mount {
		return hostaccess.Mount{ID: 3, Parent: 2, Device: device, Root: root, Point: shopData.Path, Type: "ext4", IsIDMapped: true}
	}

	memory := hostaccess.Mount{ID: 3, Parent: 2, Device: "0:9", Root: "/", Point: shopData.Path, Type: "tmpfs"}
	cover := hostaccess.Mount{ID: 4, Parent: 1, Device: "0:9", Root: "/", Point: "/srv", Type: "tmpfs"}
	home := guard
	home.Root = "/srv/shop/data.homedir"

	for name, test := range map[string]struct {
		mounts         hostaccess.Mounts
		mounted, other Step // with the volume on the device 7:0, and without the volume
	}{
		"bare":              {nil, MountGuard, MountGuard},
		"guarded":           {hostaccess.Mounts{guard}, MountVolume, Done},
		"live":              {hostaccess.Mounts{guard, volume("7:0", "/shop-data")}, Done, RemoveVolume},
		"an earlier mount":  {hostaccess.Mounts{guard, volume("7:1", "/shop-data")}, RemoveVolume, RemoveVolume},
		"a deleted volume":  {hostaccess.Mounts{guard, volume("7:0", "/shop-data//deleted")}, RemoveVolume, RemoveVolume},
		"another volume":    {hostaccess.Mounts{guard, volume("7:0", "/shop-db")}, RemoveVolume, RemoveVolume},
		"a tmpfs on top":    {hostaccess.Mounts{guard, memory}, Obstructed, Obstructed},
		"another bind":      {hostaccess.Mounts{home}, Obstructed, Obstructed},
		"a parent is taken": {hostaccess.Mounts{guard, volume("7:0", "/shop-data"), cover}, MountGuard, MountGuard},
	} {
		table := append(hostaccess.Mounts{disk}, test.mounts...)
		if mounted, other := shopData.NextStep(table, "7:0"), shopData.NextStep(table, ""); mounted != test.mounted || other != test.other {
			t.Errorf("%s: got the steps %d and %d, want %d and %d", name, mounted, other, test.mounted, test.other)
		}
	}
}

func TestListsWithDangerousEntriesAreRefused(t *testing.T) {
	at := func(path string) Directory { return Directory{Path: path, Group: "a-0", Volume: "a"} }
	for _, bad := range []Directory{
		at("/"), at("/etc/cron.d"), at("/root"), at("/home/anna/.ssh"), at("/var/lib/colloid/meshd"), at("/srv/a/../../etc"), at("data"),
		at("/srv/shop"), at("/srv/shop/data/photos"), at(shopData.Path),
		at("/home/anna"), at("/home/anna/bin"), at("/srv/a/.ssh/keys"), at("/srv/a/.git"), at("/opt"), at("/tmp"), at("/var/lib"), at("/var/log"),
		at("/var/lib/dpkg/info"), at("/var/lib/docker"), at("/var/lib/docker/volumes/db/_data"), at("/var/backups/colloid"),
		{Path: "/srv/a", Group: "a-0", Volume: "a", DockerVolume: "a"},
		{Path: "/etc/volumes/a/_data", Group: "a-0", Volume: "a", DockerVolume: "a"},
		{Path: "/srv/volumes/a/_data", Group: "a-0", Volume: "a", DockerVolume: "a", Original: "/etc/ssh"},
		{Path: "/srv/a", Group: "../a-0", Volume: "a"}, {Path: "/srv/a", Group: "a-0", Volume: ".."},
	} {
		if (List{shopData, bad}).Validate() == nil {
			t.Errorf("%+v is accepted", bad)
		}
	}
}

// The script that removes the package looks for the file.
func TestAnEmptyListHasNoFile(t *testing.T) {
	path := filepath.Join(t.TempDir(), "list")
	for _, want := range []List{nil, {shopData}, nil} {
		if err := want.Write(path); err != nil {
			t.Fatal(err)
		}

		got, err := Read(path)
		if _, missing := os.Stat(path); err != nil || !slices.Equal(got, want) || (missing != nil) != (want == nil) {
			t.Errorf("wrote %v, and read %v, %v, %v", want, got, err, missing)
		}
	}
}

func TestTheFirstFileHasOnlyWhatFormat2Handles(t *testing.T) {
	path := filepath.Join(t.TempDir(), "colloid-directories.json")
	absolute := Directory{Path: "/opt/app/data", Group: "a-0", Volume: "a"}
	newer := List{
		{Path: "/srv/shop/.cache", Group: "b-0", Volume: "b"},
		{Path: "/var/lib/shop", Group: "c-0", Volume: "c"},
		{Path: "/srv/docker/volumes/shop_db/_data", Group: "d-0", Volume: "d", DockerVolume: "shop_db"},
		{Path: "/var/lib/docker/volumes/www/_data", Group: "e-0", Volume: "e", DockerVolume: "www"},
	}

	for _, want := range []List{append(List{absolute}, newer...), newer, nil} {
		if err := want.Write(path); err != nil {
			t.Fatal(err)
		}
		if got, err := Read(path); err != nil || !slices.Equal(got, want) {
			t.Errorf("wrote %v, and read %v, %v", want, got, err)
		}

		text, _ := os.ReadFile(path)
		if first, _ := Parse(text); len(first.Without(func(d Directory) bool { return d == absolute })) > 0 {
			t.Errorf("the first file has %v", first)
		}
	}

	if left, _ := os.ReadDir(filepath.Dir(path)); len(left) > 0 {
		t.Errorf("an empty list has the files %v", left)
	}
}

func FuzzParse(f *testing.F) {
	f.Add([]byte(`[{"path": "/srv/shop/data", "group": "shop-data-0", "volume": "shop-data", "follow_symlinks": true}]`))
	f.Fuzz(func(t *testing.T, text []byte) {
		list, err := Parse(text)
		if err != nil {
			return
		}

		for _, d := range list {
			if !filepath.IsAbs(d.Path) || filepath.Clean(d.Path) != d.Path || !filepath.IsLocal(d.Volume) || !filepath.IsLocal(d.Group) {
				t.Errorf("%+v is accepted", d)
			}
		}

		encoded, _ := json.Marshal(list)
		if again, err := Parse(encoded); err != nil || !slices.Equal(again, list) {
			t.Errorf("%v comes back as %v, %v", list, again, err)
		}
	})
}
