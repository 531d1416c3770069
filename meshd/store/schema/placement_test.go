package schema

import (
	"bytes"
	"reflect"
	"testing"
)

func TestFullEndpointKeepsPlacementInputs(t *testing.T) {
	e := CellEndpoint{KeyHash: 1, Since: 77, Revisions: []Revision{{5, Resources{1, 2, 3, []uint32{80, 1<<16 | 53}}}}}
	for slot := range uint16(EndpointInstancesMax) {
		e.Instances = append(e.Instances, EndpointInstance{Slot: slot, State: EndpointExited, Reason: "a long reason"})
	}
	got, err := ParseCellEndpoint(AppendCellEndpoint(nil, e))
	if err != nil || got.Since != e.Since || !reflect.DeepEqual(got.Revisions, e.Revisions) {
		t.Fatalf("%+v, %v", got, err)
	}
}

func FuzzAssignments(f *testing.F) {
	f.Add(AppendAssignments(nil, []Assignment{{1, 2, 3, 4}}))
	f.Fuzz(func(t *testing.T, value []byte) {
		if list, err := ParseAssignments(value); err == nil && !bytes.Equal(AppendAssignments(nil, list), value) {
			t.Fatalf("%+v does not round-trip", list)
		}
	})
}
