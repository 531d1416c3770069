package cell

import (
	"slices"
	"time"

	"colloid.net/ipc/api"
	"colloid.net/meshd/controller"
	"colloid.net/meshd/store/schema"
)

func (list controllers) advertisement() (a controller.Advertisement) {
	for i := range list {
		if advertise := list[i].Advertise; advertise != nil {
			advertise(&a)
		}
	}
	return a
}

func (list controllers) writes(key string) controller.WriteHooks {
	family := schema.FamilyOf([]byte(key)).ID
	for _, r := range list {
		if r.Writes != nil && slices.Contains(r.Families, family) {
			return r.Writes
		}
	}
	return noHooks{}
}

func (list controllers) evacuator() controller.Evacuator {
	for _, r := range list {
		if r.Evacuator != nil {
			return r.Evacuator
		}
	}
	return noHooks{}
}

// noHooks stands in for the hooks that no controller registered.
type noHooks struct{}

func (noHooks) Replace(string, []byte) func()              { return func() {} }
func (noHooks) Reveal(string, []byte) ([]string, []byte)   { return nil, nil }
func (noHooks) Export(string, []byte) []byte               { return nil }
func (noHooks) Import(_ string, value, _ []byte) []byte    { return value }
func (noHooks) BeginLeave(time.Duration, bool, bool) error { return nil }
func (noHooks) ContinueLeave() (bool, error)               { return true, nil }
func (noHooks) CancelLeave()                               {}
func (noHooks) Remaining() []api.LeftInstance              { return nil }
