package move

import (
	"strings"
	"testing"

	"colloid.net/cli/docker/units"
)

func TestRemedyNamesTheManagerOfAUnit(t *testing.T) {
	u := units.Parse("Id=shop.service\nSubState=running\nExecStart={ ; argv[]=docker compose up")[0]
	for account, phrases := range map[string][]string{
		"":     {"the unit shop.service runs", "Run `systemctl edit shop.service`, and", "run `systemctl restart shop.service`, which"},
		"anna": {"the unit shop.service of anna runs", "`systemctl --user edit shop.service` as anna", "`systemctl --user restart shop.service` as anna"},
	} {
		u.Account = account
		message := strings.Join(foregroundObstacles(u), "\n")
		for _, phrase := range phrases {
			if !strings.Contains(message, phrase) {
				t.Errorf("%q is missing from:\n%s", phrase, message)
			}
		}
	}
}
