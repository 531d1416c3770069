package evil

import (
	"os/exec"
	"path/filepath"
	"testing"

	"colloid.net/internal/testenv"
)

// hostileVolumeScript runs mountd's children as a holder does. The volume's content is that of a hostile cluster, and the project's
// owner is hostile too. Each line fails unless the host is unharmed.
const hostileVolumeScript = `
mountd=$1 base=$2 group=$2/state/groups/shop-data-0
mount -t tmpfs none /srv
truncate -s 16M $base/disk $base/volume; mkfs.ext4 -q $base/disk; mkfs.ext4 -q $base/volume
mkdir -p /srv/disk $group/live; mount -o loop $base/disk /srv/disk; mount -o loop $base/volume $group/live

cd /srv/disk; mkdir -p shop victim/data; echo secret >victim/data/file
entry() { echo '{"path": "/srv/disk/'$1'", "group": "shop-data-0", "volume": "'${2:-shop-data}'"}'; }
guard() { $mountd guard $group "$(entry "$@")"; }
show() { $mountd show $group "[$(entry "$@")]"; }
fails() { if "$@"; then echo "succeeded: $*"; exit 1; fi; }

# Only root's stub is mounted on, and no link leads to one.
mkdir -m 0 shop/mutable shop/data; chattr +i shop/data; ln -s shop link; ln -s data shop/link
for path in victim/data shop/mutable shop/missing link/data shop/link; do fails guard $path; fails show $path; done
test ! -e shop/missing
guard shop/data; fails ls shop/data

# The volume's directory may be a link, and its name is no path.
ln -s /srv/disk/victim/data $group/live/shop-data
fails show shop/data; fails show shop/data ..; fails ls shop/data

# Its links and its set-user-ID bits have no effect on the host.
rm $group/live/shop-data; mkdir $group/live/shop-data
ln -s /srv/disk/victim/data/file $group/live/shop-data/link; chown -hR $((0x7fff0000)):$((0x7fff0000)) $group/live/shop-data
show shop/data; test -L shop/data/link; fails cat shop/data/link
grep /srv/disk/shop/data /proc/self/mountinfo | tail -1 | grep nosuid,nodev

$mountd hide $group ""; fails ls shop/data; $mountd hide $group ""; fails ls shop/data

# A hidden path is guarded like any other. System paths and keys are never mounted on, even if they have root's stub.
mkdir -m 0 shop/.cache shop/.ssh; chattr +i shop/.cache shop/.ssh
guard shop/.cache; show shop/.cache; fails cat shop/.cache/link
fails guard shop/.ssh; fails show shop/.ssh; ls shop/.ssh

# Docker's volume is read-only each time that it is shown.
mkdir -p volumes/db; mkdir -m 0 volumes/db/_data; chattr +i volumes/db/_data
docker='{"path": "/srv/disk/volumes/db/_data", "group": "shop-data-0", "volume": "shop-data", "docker_volume": "db"}'
$mountd guard $group "$docker"
for time in first second; do
	$mountd show $group "[$docker]"; test -L volumes/db/_data/link; fails rm volumes/db/_data/link; fails cat volumes/db/_data/link
	$mountd hide $group ""; fails ls volumes/db/_data
done

# A list that another user could have written counts for nothing.
umount shop/data; echo "[$(entry shop/data)]" >$base/list; chown 999 $base/list
fails $mountd guard-all $base/state $base/list
chown 0 $base/list; $mountd guard-all $base/state $base/list; fails ls shop/data

umount volumes/db/_data; echo "[$docker]" >$base/list-2.json; chown 999 $base/list-2.json
fails $mountd guard-all $base/state $base/list
chown 0 $base/list-2.json; $mountd guard-all $base/state $base/list; fails ls volumes/db/_data
`

// meshd can choose a volume's content, and whether it is mounted. It has no way to name a path of the host.
func TestHostileVolumesStayInTheirDirectories(t *testing.T) {
	testenv.Full(t)
	testenv.Needs(t, testenv.Containers, testenv.BlockDevices)
	t.Parallel()

	base := t.TempDir()
	if err := testenv.Build(base, "./cmd/mountd"); err != nil {
		t.Fatal(err)
	}

	command := exec.Command("unshare", "--mount", "sh", "-euc", hostileVolumeScript, "sh", filepath.Join(base, "mountd"), base)
	if output, err := command.CombinedOutput(); err != nil {
		t.Fatalf("%v\n%s", err, output)
	}
}
