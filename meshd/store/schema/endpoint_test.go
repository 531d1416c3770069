package schema

import (
	"net/netip"
	"reflect"
	"strings"
	"testing"

	"colloid.net/meshd/mesh/wire"
)

var testEndpoint = CellEndpoint{Address: netip.MustParseAddr("192.0.2.1"), Instances: []EndpointInstance{{
	Slot: 1, Digest: 2, State: EndpointReady, Restarts: 3, Generation: 4, Since: 5, Current: true, Proven: true,
	Holds: Resources{CPUMillicores: 6, MemoryMiB: 7, DiskMiB: 8, Ports: []uint32{1<<16 | 53}},
	Ports: []uint16{8080}, Pod: netip.MustParseAddr("10.64.0.2"),
	Reason: "busy",
}}}

// fullEndpoint returns the largest record.
func fullEndpoint() CellEndpoint {
	e := CellEndpoint{Address: netip.MustParseAddr("2001:db8::1"), Cell: 7}
	for digest := range uint64(EndpointInstancesMax) {
		e.Instances = append(e.Instances, EndpointInstance{
			Digest: digest, State: EndpointExited, ExitCode: -1, Pod: netip.MustParseAddr("fd00::2"),
			Ports: make([]uint16, EndpointPortsMax), Holds: Resources{Ports: make([]uint32, EndpointPortsMax)},
			Replaces: true, Prepared: true, Overdue: true, Passed: true, Finished: true, Fetching: true,
			Reason: strings.Repeat("x", 2*EndpointReasonMax),
		})
	}

	return e
}

func TestFullEndpointLosesOnlyReasons(t *testing.T) {
	want := fullEndpoint()
	prefix := []byte("prefix")
	value := AppendCellEndpoint(prefix, want)[len(prefix):]
	got, err := ParseCellEndpoint(value)
	if err != nil || len(value) > wire.LargeValueMax || got.Instances[0].Reason == "" {
		t.Fatalf("%d bytes: %+v, %v", len(value), got, err)
	}

	for i := range want.Instances {
		want.Instances[i].Reason = got.Instances[i].Reason
	}

	if !reflect.DeepEqual(got, want) {
		t.Errorf("got %+v, want %+v", got, want)
	}
}

func TestMalformedEndpointsAreRejected(t *testing.T) {
	valid := appendInstance(nil, &EndpointInstance{})
	one := func(tag byte, field []byte) []byte {
		return appendTLV(appendTLV([]byte{valueVersion}, tagInstance, valid), tag, field)
	}

	for name, value := range map[string][]byte{
		"short instance":    one(tagInstance, valid[:len(valid)-1]),
		"odd ports":         one(tagInstance, append(valid[:instanceHeadSize:instanceHeadSize], 0, 1, 80, 0)),
		"unspecified pod":   one(tagInstance, append(valid[:instanceHeadSize:instanceHeadSize], 4, 0, 0, 0, 0, 0, 0)),
		"reason of nothing": one(tagWhy, []byte("\x01why")),
		"empty reason":      one(tagWhy, []byte{0}),
		"escape in reason":  one(tagWhy, []byte("\x00a\x1b[2J")),
	} {
		if got, err := ParseCellEndpoint(value); err == nil {
			t.Errorf("%s: parsed as %+v", name, got)
		}
	}
}

func TestEndpointKeysAreCanonical(t *testing.T) {
	for _, tail := range []string{
		"web", "web.spr", "web..spr", "web.00.spr", "web.65536.spr", "web.100000.spr", "web.0.xyz", ".0.spr", "a.b.0.spr",
	} {
		key := PrefixEndpoint + cellA.String() + "." + tail
		if _, _, _, ok := SplitEndpoint(key); ok || CategoryOf([]byte(key)) != Operator {
			t.Errorf("%s is accepted", key)
		}
	}
}
