package live

import (
	"encoding/json"
	"fmt"

	"colloid.net/internal/livedir"
	"colloid.net/internal/resident"
)

// packagedPrograms is the directory of the package's daemons.
const packagedPrograms = "/usr/lib/colloid"

// checkHolder refuses a volume whose holder has outlived an upgrade, and would leave the directory locked.
func (h *host) checkHolder() error {
	for _, p := range resident.Find(packagedPrograms) {
		if p.Group() == h.Group && !sees(p, h.Directory) {
			return fmt.Errorf("an earlier version of Colloid has mounted volume %s, and cannot show it in a directory\n"+
				"  Run `colloid stop`, repeat this command, and run `colloid start`.", h.Group)
		}
	}
	return nil
}

// sees reports whether a holder reads the entry of a directory. Holders have reported their version for as long as they have read
// the second file.
func sees(holder resident.Process, d livedir.Directory) bool {
	return readsDirectories(holder) && (holder.Version != "" || !d.IsInSecondFile())
}

// readsDirectories reports whether mountd has told a holder where the live directories are listed.
func readsDirectories(holder resident.Process) bool {
	var settings struct{ Directories string }
	err := json.Unmarshal([]byte(holder.Arguments[len(holder.Arguments)-1]), &settings)
	return err == nil && settings.Directories != ""
}
