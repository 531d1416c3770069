package launcher

import (
	"os/user"
	"strconv"
	"testing"
)

// nobody is the overflow UID, used as an arbitrary non-root user.
const nobody = 65534

// meshd must not share a UID with workloads, which could then read the cluster key.
// Covers: F132.
func TestMeshdNeverRunsAsNobody(t *testing.T) {
	id, err := serviceIdentity("no-such-user", 0)
	if err != nil {
		t.Fatal(err)
	}
	if id.User == nobody || id.User == 0 || id.User < spareFirst || id.User >= spareFirst+spareCount {
		t.Errorf("identity %+v", id)
	}
	if account, err := user.LookupId(strconv.Itoa(int(id.User))); err == nil {
		t.Errorf("user id %d belongs to %s", id.User, account.Username)
	}

	if again, err := serviceIdentity("no-such-user", 0); err != nil || again != id {
		t.Errorf("another identity at the next start: %+v, %v", again, err)
	}
}
