package hostaccess

import (
	"os"
	"testing"
)

func TestHomesAreFoundOutsideTheUsualPlaces(t *testing.T) {
	disk, link := t.TempDir(), t.TempDir()+"/home"
	os.Mkdir(disk+"/anna", 0o700)
	os.Mkdir(disk+"/www", 0o700)
	os.Symlink(disk, link)
	accounts := "anna:x:1000:1000::" + link + "/anna:/bin/bash\nwww:x:33:33::" + disk + "/www:/usr/sbin/nologin\nbroken\n"

	for path, isDangerous := range map[string]bool{disk: true, disk + "/anna": true, disk + "/anna/media": false, disk + "/www": false} {
		if got := homeDanger(path, accounts); (got != "") != isDangerous {
			t.Errorf("%s: got %q", path, got)
		}
	}
}
