package pushed

import (
	"slices"
	"strings"
	"testing"
	"time"

	"colloid.net/ipc/api"
	"colloid.net/ipc/runnerpb"
	"colloid.net/meshd/controller/controllertest"
	"colloid.net/meshd/mesh/wire"
	"colloid.net/meshd/store/schema"
)

var digest = [32]byte{1}

// fixture is one of five cells, in a cluster that needs one image.
type fixture struct {
	*controllertest.Host
	controller     *Controller
	keeps, fetches bool
	inRegistry     bool
}

func newFixture(self wire.CellID, holders []wire.CellID, dead wire.CellID) *fixture {
	f := &fixture{Host: controllertest.New(self, 1, 2, 3, 4, 5)}
	for id, m := range f.Cells {
		m.Contact.Flags = schema.FlagOCI
		if id == dead {
			m.State, m.InService = schema.Dead, false
		}
	}

	f.controller = New(f, Config{
		InUse:  func() (map[[32]byte]bool, bool) { return map[[32]byte]bool{digest: true}, true },
		Users:  func([32]byte) ([]string, bool) { return []string{"spread.web"}, f.inRegistry },
		Gained: func([32]byte) {},
		Keep: func(list *runnerpb.KeepImages) bool {
			f.keeps = len(list.Images) > 0
			f.fetches = f.keeps && list.Images[0].Fetch
			return true
		},
	})
	f.Register(f.controller.Registration())

	for _, id := range holders {
		f.Publish(schema.ImageKey(id, digest), []byte("kept"))
	}
	f.Run(time.Second)
	return f
}

// The cases are every set of holders, with each cell or none dead.
func TestCellsAgreeOnThreeCopiesAndKeepThoseTheyHave(t *testing.T) {
	for set := 1; set < 1<<5; set++ {
		all := []wire.CellID{1, 2, 3, 4, 5}
		holders := slices.DeleteFunc(slices.Clone(all), func(id wire.CellID) bool { return set>>(id-1)&1 == 0 })
		for dead := range wire.CellID(6) {
			var had, kept, fetched int
			for _, id := range all {
				switch f := newFixture(id, holders, dead); {
				case id == dead:
				case slices.Contains(holders, id) && f.keeps:
					had++
					kept++
				case slices.Contains(holders, id):
					had++
				case f.fetches:
					fetched++
				}
			}

			if kept != min(had, Copies) || kept+fetched != Copies {
				t.Errorf("holders %v, dead %v: %d of %d keep their copy, and %d fetch one", holders, dead, kept, had, fetched)
			}
		}
	}
}

func TestMissingCopiesRaiseAnAlarm(t *testing.T) {
	for dead, want := range map[wire.CellID]string{0: "warning: the pushed image", 2: "critical: no running host"} {
		f := newFixture(1, []wire.CellID{2}, dead)
		early := f.Alarms()
		f.Run(alarmAfter)
		if isLost := dead != 0; (early != "") != isLost || !strings.HasPrefix(f.Alarms(), want) {
			t.Errorf("got %q and then %q, want %q", early, f.Alarms(), want)
		}
	}
}

func TestALostImageIsForgottenOnceNothingNeedsIt(t *testing.T) {
	f := newFixture(1, []wire.CellID{2}, 0)
	f.Publish(schema.ImageKey(2, digest), nil)
	f.Run(time.Second)
	if f.Alarms() == "" {
		t.Fatal("the loss of the last copy raises no alarm")
	}

	f.controller.config.InUse = func() (map[[32]byte]bool, bool) { return nil, true }
	f.controller.Sweep()
	f.Run(time.Second)
	if alarms := f.Alarms(); alarms != "" || len(f.controller.images) > 0 {
		t.Errorf("%d images are left, with the alarms %q", len(f.controller.images), alarms)
	}
}

func TestUnfinishedCopyShowsItsProgressButDoesNotCount(t *testing.T) {
	for _, id := range []wire.CellID{2, 3, 4, 5} {
		f := newFixture(id, []wire.CellID{1}, 0)
		f.controller.HelperKept(&runnerpb.KeptImages{})

		for _, bytes := range []uint64{5, 0} { // and then the transfer fails
			f.controller.HelperFetches(map[[32]byte]schema.Fetch{digest: {Bytes: bytes, Total: 9, Work: 7}})
			f.Run(time.Second)

			var status api.Status
			f.controller.Status(&status)
			if got := status.Images[0]; len(got.Cells) != 1 || (got.Copying.Bytes == 5) != (f.fetches && bytes > 0) {
				t.Errorf("cell %d with %d bytes: %+v", id, bytes, got)
			}
		}
	}
}

func FuzzCopyRecord(f *testing.F) {
	f.Add("copying 1 2 3")
	f.Fuzz(func(t *testing.T, value string) {
		cell := newFixture(1, nil, 0)
		key := schema.ImageKey(2, digest)
		cell.Publish(key, []byte(value[:min(len(value), wire.ValueMax)]))
		cell.controller.KeyChanged(schema.FamilyImage, []byte(key))

		if isHolder := len(cell.controller.Holders(digest)) > 0; isHolder != (value == valueKept) {
			t.Errorf("%q counts as a copy: %t", value, isHolder)
		}
	})
}

func TestImageThatItsRegistryHasIsNotLost(t *testing.T) {
	for _, inRegistry := range []bool{false, true} {
		f := newFixture(1, []wire.CellID{2}, 2)
		f.inRegistry = inRegistry
		f.Run(2 * alarmAfter)

		var status api.Status
		f.controller.Status(&status)
		if status.HasAlarm(api.AlarmImageCopies) == inRegistry {
			t.Errorf("in a registry: %v; the alarms are %v", inRegistry, status.Alarms)
		}
	}
}
