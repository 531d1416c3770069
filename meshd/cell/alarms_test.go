package cell

import (
	"errors"
	"fmt"
	"syscall"
	"testing"

	"colloid.net/ipc/api"
)

// An unwritable directory raises one alarm, whether the cell or the daemon notices first.
// Covers: F157.
func TestUnwritableDirectoryRaisesOneAlarm(t *testing.T) {
	const text = "storage: /state is no longer writable: permission denied"
	for _, directoryFirst := range []bool{true, false} {
		c := lonely(t)
		say := []func(){
			func() { c.RaiseAlarm(api.AlarmStateDamaged.Critical(text, "")) },
			func() { c.noteStorage(errors.New(text)) },
		}
		if !directoryFirst {
			say[0], say[1] = say[1], say[0]
		}

		say[0]()
		say[1]()
		if alarms := c.alarms.list(); len(alarms) != 1 {
			t.Errorf("directory first %t: %v", directoryFirst, alarms)
		}

		c.noteStorage(syscall.ENOSPC)
		if !c.alarms.has(api.AlarmStateUnwritable) {
			t.Error("the alarm for a different cause is missing")
		}
	}
}

// Covers: F50.
func TestImportFailsWhenTheStoreIsFull(t *testing.T) {
	c := lonely(t, func(config *Config) { config.KeysMax = 64 })
	for i := 0; (lifecycleHost{transportHost{c}}).Import(fmt.Sprintf("spread.k%d", i), []byte("v"), nil, 0); i++ {
		if i > 1<<16 {
			t.Fatal("imported more keys than the store holds")
		}
	}
}
