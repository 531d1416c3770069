package doctor

import (
	"fmt"
	"strings"
	"testing"
	"testing/fstest"

	"colloid.net/internal/hostaccess"
)

func TestEncryptionIsReportedOnlyWhereItCoversEverything(t *testing.T) {
	const (
		root   = "1 0 8:1 / ext4 /dev/sda1\n"
		onLUKS = "2 1 254:0 /state ext4 /dev/dm-0\n"
	)

	for _, test := range []struct{ mounts, swaps, want string }{
		{"", "", "state: not encrypted; policy: not encrypted; swap: none"},
		{onLUKS, "/state/swap file", "state: encrypted; policy: not encrypted; swap: encrypted"},
		{onLUKS + "3 1 254:0 /policy ext4 /dev/dm-0", "/dev/zram0 partition", "policy: encrypted; swap: in memory"},
		{onLUKS + "3 2 8:1 /state/blockd ext4 /dev/sda1", "", "state: not encrypted"},
		{"2 1 254:1 /state ext4 /dev/lvm", "", "state: encrypted"},
		{"2 1 254:2 /state ext4 /dev/integrity", "", "state: not encrypted"},
		{"2 1 0:40 /state btrfs /dev/dm-0", "", "state: not encrypted"},
		{"2 1 0:41 /state zfs tank", "", "state: unknown"},
		{"", "/dev/dm-0 partition\n/dev/sda1 partition", "swap: not encrypted"},
	} {
		files := fstest.MapFS{}
		for name, content := range map[string]string{
			"proc/swaps":                      "Filename Type Size Used Priority\n" + test.swaps,
			"state/blockd/volume":             "",
			"sys/class/block/sda1/dev":        "8:1",
			"sys/class/block/dm-0/dm/uuid":    "CRYPT-LUKS2-1-colloid",
			"sys/dev/block/8:1/dev":           "8:1",
			"sys/dev/block/254:0/dm/uuid":     "CRYPT-LUKS2-1-colloid",
			"sys/dev/block/254:1/dev":         "254:1",
			"sys/dev/block/254:1/slaves/dm-0": "",
			"sys/dev/block/254:2/dev":         "254:2",
			"sys/dev/block/254:2/dm/uuid":     "CRYPT-INTEGRITY-checked",
			"sys/fs/btrfs/1/devices/dm-0":     "",
			"sys/fs/btrfs/1/devices/sda1":     "",
		} {
			files[name] = &fstest.MapFile{Data: []byte(content)}
		}

		h := Host{Files: files, Directory: "/state", MountPolicy: "/policy/mountd.policy"}
		for line := range strings.Lines(root + test.mounts) {
			var m hostaccess.Mount
			fmt.Sscan(line, &m.ID, &m.Parent, &m.Device, &m.Point, &m.Type, &m.Source)
			h.Mounts = append(h.Mounts, m)
		}

		got := h.encryption(func(_, text, _ string) { t.Errorf("got the warning %q", text) })
		if !strings.Contains(got, test.want) {
			t.Errorf("%+v: got %q", test, got)
		}
	}
}
