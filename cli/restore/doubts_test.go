package restore

import (
	"strings"
	"testing"
	"time"

	"colloid.net/ipc/api"
)

func TestARestoreMakesTheOperatorChooseBetweenDoubtfulBackups(t *testing.T) {
	wentBack := api.BackupVolume{Name: "db-0", Newer: []string{"first"}}
	lossy := api.BackupVolume{Name: "db-0", Loss: &api.BackupLoss{}}
	for name, test := range map[string]struct {
		last   api.BackupVolume
		choice choice
		advice string // empty if the restore goes ahead
	}{
		"no doubt":            {last: api.BackupVolume{Name: "db-0"}},
		"older data":          {last: wentBack, advice: "`restore last`"},
		"older data, rebuild": {last: wentBack, choice: choice{from: "last", isRebuild: true}, advice: "`restore last`"},
		"older data, chosen":  {last: wentBack, choice: choice{from: "last"}},
		"loss":                {last: lossy, choice: choice{from: "last"}, advice: "`restore last --accept-damage`"},
		"loss, accepted":      {last: lossy, choice: choice{acceptsDamage: true}},
	} {
		listed := []api.Backup{
			{ID: "last", Time: time.Unix(2000, 0), Volumes: []api.BackupVolume{test.last}},
			{ID: "first", Time: time.Unix(1000, 0), Volumes: []api.BackupVolume{{Name: "db-0"}}},
		}

		err := test.choice.checkDoubts(listed, listed[0], []string{"db-0"}, func(id string) string { return "restore " + id })
		if (err == nil) != (test.advice == "") {
			t.Errorf("%s: got %v", name, err)
		}
		if err != nil && !(strings.Contains(err.Error(), test.advice) && strings.Contains(err.Error(), "`restore first`")) {
			t.Errorf("%s: the advice lacks a choice: %v", name, err)
		}
	}
}
