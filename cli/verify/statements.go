package verify

import (
	"maps"
	"reflect"
	"slices"
	"strings"
	"sync"

	"colloid.net/internal/trust"
	"colloid.net/internal/workload"
)

// Verified holds the newest statements that any of the asked hosts has shown, and whose signatures lead to the root key.
type Verified struct {
	trust.Store
	// IsConfirmed is false if the statements come from a single remote host, which may have withheld newer ones.
	IsConfirmed bool

	localCell trust.ID
	isChecked bool
	isSettled bool
	unsigned  map[string][]*trust.Statement // by key
	strays    map[string]bool
}

// Views returns the roster, and the statements whose subjects have a prefix, as far as they lead to a root key.
func Views(root trust.Key, prefix string, views []*trust.View) *Verified {
	v := &Verified{Store: *trust.VerifiedWith(verifyOnce, root, views...), IsConfirmed: len(views) > 1, isChecked: true}
	if len(views) == 0 {
		return v
	}

	// Only one host may have volunteered other subjects, and those could be outdated.
	maps.DeleteFunc(v.Heads, func(subject string, heads []*trust.Statement) bool {
		return !strings.HasPrefix(subject, prefix) && !heads[0].Governs()
	})

	v.isSettled = !slices.ContainsFunc(views, func(view *trust.View) bool { return !view.Settled })
	v.unsigned = findUnsigned(&v.Store, views)
	v.strays = findStrays(&v.Store, views)
	return v
}

// Local returns the statements of the cell on this machine, which is believed: a key that is kept on it is stolen with it.
func Local(view *trust.View) *Verified {
	return &Verified{Store: view.Store, IsConfirmed: true, localCell: view.Cell, isChecked: true, isSettled: view.Settled}
}

// Pinned is like [Views] for the cell on this machine, when that cell is not believed.
func Pinned(root trust.Key, prefix string, view *trust.View) *Verified {
	v := Views(root, prefix, []*trust.View{view})
	v.localCell = view.Cell
	return v
}

// Empty returns the state of a view's cluster before its first roster.
func Empty(view *trust.View) *Verified {
	return &Verified{Cluster: view.Cluster, localCell: view.Cell, isChecked: true}
}

// IsChecked reports whether the statements come from this package. Nothing may be signed on the basis of others.
func (v *Verified) IsChecked() bool { return v.isChecked }

// IsSettled reports whether all views were settled; see [trust.View].
func (v *Verified) IsSettled() bool { return v.isSettled }

// LocalCell returns the ID of the cell that [Local] or [Empty] has believed, or zero.
func (v *Verified) LocalCell() trust.ID { return v.localCell }

// IsStray reports whether some host shows a value for a key, although no host has a valid signature for it.
func (v *Verified) IsStray(key string) bool { return v.strays[key] }

// UnsignedHeads returns the statements of a workload that all asked hosts show alike, but without a valid signature.
// A statement that missed a change of the roster stays in effect like that.
func (v *Verified) UnsignedHeads(key string) []*trust.Statement { return v.unsigned[key] }

// Unsigned returns the sorted keys of the workloads that exist without a valid signature.
func (v *Verified) Unsigned() (keys []string) {
	valueOf := func(s *trust.Statement) []byte { return s.Value }
	hasValue := func(s *trust.Statement) bool { return len(s.Value) > 0 }
	for key, heads := range v.unsigned {
		contenders := workload.Contenders(slices.Clone(heads), valueOf)
		if slices.ContainsFunc(contenders, hasValue) {
			keys = append(keys, key)
		}
	}

	slices.Sort(keys)
	return keys
}

// genuine has the statements whose signatures this process has checked, by signature. Every view repeats the roster.
var genuine sync.Map

func verifyOnce(s *trust.Statement) error {
	known, _ := genuine.Load(string(s.Signature))
	if reflect.DeepEqual(known, s) {
		return nil
	}

	err := s.Verify()
	if err == nil {
		genuine.Store(string(s.Signature), s)
	}
	return err
}

// findUnsigned returns the workloads that lack a valid signature. It takes only those that all views show alike, because
// one host could make up a workload to have it signed.
func findUnsigned(verified *trust.Store, views []*trust.View) map[string][]*trust.Statement {
	unsigned := map[string][]*trust.Statement{}
	for key, heads := range views[0].Heads {
		isMisplaced := func(s *trust.Statement) bool { return s == nil || s.Subject != key || !s.IsWorkload() }
		if len(verified.Heads[key]) > 0 || len(heads) == 0 || slices.ContainsFunc(heads, isMisplaced) {
			continue
		}

		if !slices.ContainsFunc(views, func(view *trust.View) bool { return !reflect.DeepEqual(view.Heads[key], heads) }) {
			unsigned[key] = heads
		}
	}
	return unsigned
}

// findStrays returns the subjects that have a value in some view, and no statement in a verified store.
func findStrays(verified *trust.Store, views []*trust.View) map[string]bool {
	hasValue := func(s *trust.Statement) bool { return s != nil && len(s.Value) > 0 }

	strays := map[string]bool{}
	for _, view := range views {
		for subject, heads := range view.Heads {
			if len(verified.Heads[subject]) == 0 && slices.ContainsFunc(heads, hasValue) {
				strays[subject] = true
			}
		}
	}
	return strays
}
