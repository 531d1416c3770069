package state

import (
	"testing"

	"colloid.net/meshd/wire"
)

func oldCategory(name []byte) Category {
	switch {
	case hasPrefix(name, PrefixHealth):
		if _, field, ok := splitCell(name, PrefixHealth); !ok {
			return Operator
		} else if string(field) == fieldStatus {
			return Status
		}
		return SingleWriter
	case hasPrefix(name, PrefixKV):
		return KV
	case hasPrefix(name, PrefixGateway):
		return Derived
	case hasPrefix(name, PrefixRollout):
		if _, _, ok := splitRollout(name); ok {
			return Derived
		}
		return Operator
	case hasPrefix(name, PrefixEnv):
		if _, _, _, ok := splitEnvironment(name); ok {
			return Derived
		}
		return Operator
	}
	if _, ok := oldWriter(name); ok {
		return SingleWriter
	}
	return Operator
}
func oldWriter(name []byte) (cell wire.CellID, ok bool) {
	switch {
	case hasPrefix(name, PrefixHealth):
		cell, field, ok := splitCell(name, PrefixHealth)
		return cell, ok && string(field) != fieldStatus
	case hasPrefix(name, PrefixEndpoint):
		cell, _, ok = splitCell(name, PrefixEndpoint)
		return cell, ok
	case hasPrefix(name, PrefixDeny):
		cell, _, ok = splitCell(name, PrefixDeny)
		return cell, ok
	case hasPrefix(name, PrefixMetric):
		workload, cell, ok := cutLastCell(name[len(PrefixMetric):], ".")
		return cell, ok && validWorkloadName(workload)
	case hasPrefix(name, PrefixVolume):
		volume, cell, ok := cutLastCell(name[len(PrefixVolume):], ".rep.")
		return cell, ok && len(volume) > 0
	}
	return 0, false
}
func FuzzOld(f *testing.F) {
	for _, p := range families {
		for _, t := range []string{"00000000000000a1.status", "00000000000000a1.web", "web.00000000000000a1", "v.rep.00000000000000a1", "web.good", "web.00000000000000a1.0", ""} {
			f.Add([]byte(p.Prefix + t))
		}
	}
	f.Fuzz(func(t *testing.T, n []byte) {
		a, ok := oldWriter(n)
		b, ok2 := WriterOf(n)
		if oldCategory(n) != CategoryOf(n) || ok != ok2 || ok && a != b {
			t.Fatal(string(n))
		}
	})
}
