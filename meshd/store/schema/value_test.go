package schema

import (
	"bytes"
	"encoding/hex"
	"errors"
	"fmt"
	"net/netip"
	"reflect"
	"strings"
	"testing"

	"pgregory.net/rapid"

	"colloid.net/meshd/mesh/wire"
)

func testContact() CellContact {
	return CellContact{
		SecretHash: 1, ClusterID: 2, Flags: FlagOCI | FlagProcess, VersionMin: 1, VersionMax: 2, Features: 3,
		KeysMax: 65536,
		Arch:    "amd64", Hostname: "h", Software: "0.1",
		Candidates: []Candidate{{netip.MustParseAddrPort("192.0.2.1:12421"), wire.ReachPublic}},
		Labels:     [][2]string{{"rack", "7"}, {"zone", "a=b"}},
	}
}

var (
	testCapacity = CellCapacity{4000, 8192, 100, 250, true, true, "/mnt/my nas\n", "/dev/dri", "192.0.2.1 2001:db8::1", true}
	testDenial   = CellDenial{9, 7, "no host paths", 0, nil, false}
)

// The encodings are fixed because different versions exchange them.
func TestValuesGolden(t *testing.T) {
	for _, test := range []struct {
		name string
		got  []byte
		want string
	}{
		{"contact", AppendCellContact(nil, testContact()), "01" +
			"01080000000000000001" + "02080000000000000002" + "030400000014" + "04020102" + "050400000003" +
			"060400010000" +
			"0705" + hex.EncodeToString([]byte("amd64")) + "0801" + "68" + "0903" + "302e31" +
			"0a13" + "00000000000000000000ffffc0000201" + "3085" + "01" +
			"0b06" + hex.EncodeToString([]byte("rack=7")) + "0b08" + hex.EncodeToString([]byte("zone=a=b"))},
		{"capacity", AppendCellCapacity(nil, testCapacity),
			"01" + "010400000fa0" + "020400002000" + "030400000064" + "0404000000fa" + "050400000007" +
				"07082f6465762f647269" + "0804c0000201" +
				"081020010db8000000000000000000000001" + "090b2f6d6e742f6d79206e6173"},
		{"endpoint", AppendCellEndpoint(nil, testEndpoint),
			"01" + "021000000000000000000000ffffc0000201" +
				"0337" + "0001" + "0000000000000002" + "02" + "0003" + "0003" + "0000000000000005" + "00000000" + "00000004" +
				"000000060000000700000008" + "040a400002" + "021f90" + "03010035" + "05050062757379"},
		{"denial", AppendCellDenial(nil, testDenial),
			"01" + "01080000000000000009" + "02080000000000000007" + "030d" +
				hex.EncodeToString([]byte("no host paths"))},
	} {
		if got := hex.EncodeToString(test.got); got != test.want {
			t.Errorf("%s:\n got %s\nwant %s", test.name, got, test.want)
		}
	}
}

func TestValuesRoundTrip(t *testing.T) {
	contact, err := ParseCellContact(AppendCellContact(nil, testContact()))
	if err != nil || !reflect.DeepEqual(contact, testContact()) {
		t.Errorf("contact %+v, %v", contact, err)
	}

	capacity, err := ParseCellCapacity(AppendCellCapacity(nil, testCapacity))
	if err != nil || capacity != testCapacity {
		t.Errorf("capacity %+v, %v", capacity, err)
	}

	endpoint, err := ParseCellEndpoint(AppendCellEndpoint(nil, testEndpoint))
	if err != nil || !reflect.DeepEqual(endpoint, testEndpoint) {
		t.Errorf("endpoint %+v, %v", endpoint, err)
	}

	denial, err := ParseCellDenial(AppendCellDenial(nil, testDenial))
	if err != nil || !reflect.DeepEqual(denial, testDenial) {
		t.Errorf("denial %+v, %v", denial, err)
	}

	bare := CellEndpoint{}
	if got, err := ParseCellEndpoint(AppendCellEndpoint(nil, bare)); err != nil || !reflect.DeepEqual(got,
		bare) {
		t.Errorf("endpoint without address: %+v, %v", got, err)
	}
}

// An older version can read values with newer fields.
// Covers: D12.
func TestUnknownTagsAreSkipped(t *testing.T) {
	newer := append(AppendCellContact(nil, testContact()), 100, 2, 1, 2, 100, 0, 127, 1, 9)
	if got, err := ParseCellContact(newer); err != nil || !reflect.DeepEqual(got, testContact()) {
		t.Fatalf("contact of a newer version: %+v, %v", got, err)
	}
}

// An unknown critical tag returns ErrCritical rather than a generic parse error.
// Covers: D12.
func TestUnknownCriticalTag(t *testing.T) {
	newer := append(AppendCellContact(nil, testContact()), 200, 1, 7)
	if got, err := ParseCellContact(newer); !errors.Is(err, ErrCritical) || !reflect.DeepEqual(got, CellContact{}) {
		t.Fatalf("contact with a critical field: %+v, %v", got, err)
	}
}

func TestValuesReject(t *testing.T) {
	contact := AppendCellContact(nil, testContact())
	parseContact := func(b []byte) error { _, err := ParseCellContact(b); return err }
	field := func(tag byte, raw string) []byte {
		b, _ := hex.DecodeString(raw)
		return append([]byte{1, tag, byte(len(b))}, b...)
	}

	const address = "00000000000000000000ffffc0000201"
	label := func(texts ...string) []byte {
		b := []byte{1}
		for _, text := range texts {
			b = appendTLV(b, tagLabel, []byte(text))
		}
		return b
	}

	candidates := []byte{1}
	for range CandidatesMax + 1 {
		candidates = append(candidates, field(tagCandidate, address+"308501")[1:]...)
	}

	for name, value := range map[string][]byte{
		"empty":                 nil,
		"version 2":             append([]byte{2}, contact[1:]...),
		"field cut off":         contact[:len(contact)-1],
		"half a head":           append(contact[:len(contact):len(contact)], 200),
		"tags descending":       {1, tagKeysMax, 4, 0, 0, 0, 1, tagFeatures, 4, 0, 0, 0, 1},
		"scalar twice":          {1, tagKeysMax, 4, 0, 0, 0, 1, tagKeysMax, 4, 0, 0, 0, 1},
		"number too short":      {1, tagKeysMax, 3, 0, 0, 1},
		"number too long":       {1, tagSecret, 9, 0, 0, 0, 0, 0, 0, 0, 0, 1},
		"versions reversed":     field(tagVersions, "0201"),
		"escape in hostname":    field(tagHostname, "1b5b324a"),
		"newline in software":   field(tagSoftware, "610a"),
		"candidate short":       field(tagCandidate, address+"3085"),
		"candidate port 0":      field(tagCandidate, address+"000001"),
		"candidate unspecified": field(tagCandidate, strings.Repeat("00", 16)+"308501"),
		"candidate multicast":   field(tagCandidate, "ff020000000000000000000000000001"+"308501"),
		"candidate reach 4":     field(tagCandidate, address+"308504"),
		"five candidates":       candidates,
		"label without name":    label("=x"),
		"label without sign":    label("zone"),
		"labels unsorted":       label("b=1", "a=1"),
		"label twice":           label("a=1", "a=2"),
		"label with escape":     label("a=\x1b"),
		"label too long":        label("a=" + strings.Repeat("x", LabelSizeMax)),
		"longer than a value": append(contact[:len(contact):len(contact)],
			bytes.Repeat(append([]byte{200, 255}, make([]byte, 255)...), 2)...),
	} {
		if err := parseContact(value); err == nil {
			t.Errorf("contact, %s: accepted", name)
		}
	}

	for name, value := range map[string][]byte{
		"instance short": field(tagInstance, "0001"),
		"half a port":    field(tagInstance, "0001"+"0000000000000002"+"02"+"0003"+"1f"),
		"17 ports": field(tagInstance,
			"0001"+"0000000000000002"+"02"+"0003"+strings.Repeat("1f90", 17)),
		"address unspecified": field(tagAddress, "00000000000000000000ffff00000000"),
		"address short":       field(tagAddress, "c0000201"),
		"more than 16 instance": append([]byte{1}, bytes.Repeat(field(tagInstance,
			"00010000000000000002020003")[1:], 17)...),
	} {
		if got, err := ParseCellEndpoint(value); err == nil || !reflect.DeepEqual(got, CellEndpoint{}) {
			t.Errorf("endpoint, %s: %+v, %v", name, got, err)
		}
	}
}

// Every value is at most 512 bytes and parses, with excess fields omitted, even when appended to a non-empty buffer.
// Covers: F82.
func TestValuesFitTheirRegister(t *testing.T) {
	prefix := make([]byte, 300)
	contact := testContact()
	contact.Hostname, contact.Arch, contact.Software = strings.Repeat("h", 300), strings.Repeat("a", 300),
		strings.Repeat("\x1b", 300)

	contact.Candidates = nil
	for i := range CandidatesMax {
		port := netip.AddrPortFrom(netip.MustParseAddr("2001:db8::1"), uint16(i+1))
		contact.Candidates = append(contact.Candidates, Candidate{port, wire.ReachPublic})
	}

	contact.Labels = [][2]string{{"", "no name"}, {"a=b", "sign in name"}, {"esc", "\x1b"}}
	for i := range 40 {
		contact.Labels = append(contact.Labels, [2]string{fmt.Sprintf("label%02d", 39-i), "value"})
	}

	value := AppendCellContact(prefix, contact)[len(prefix):]
	got, err := ParseCellContact(value)
	if err != nil || len(value) > wire.ValueMax || len(got.Labels) < 10 || got.Labels[0][0] != "label00" ||
		len(got.Candidates) != CandidatesMax || got.Software != strings.Repeat("?", 31) {
		t.Fatalf("contact of %d bytes, %d labels: %+v, %v", len(value), len(got.Labels), got, err)
	}

	value = AppendCellDenial(nil, CellDenial{1, 2, strings.Repeat("é", 300), 0, nil, true})
	if got, err := ParseCellDenial(value); err != nil || got.Reason != strings.Repeat("?", 200) {
		t.Fatalf("denial %+v, %v", got, err)
	}
}

// Covers: F61.
func TestLabelsAreSortedAndUnique(t *testing.T) {
	contact := testContact()
	contact.Labels = [][2]string{{"zone", "a"}, {"rack", "7"}, {"zone", "b"}}
	given := fmt.Sprint(contact.Labels)
	got, err := ParseCellContact(AppendCellContact(nil, contact))
	if err != nil || !reflect.DeepEqual(got.Labels, [][2]string{{"rack", "7"}, {"zone", "a"}}) {
		t.Fatalf("labels %v, %v", got.Labels, err)
	}
	if fmt.Sprint(contact.Labels) != given {
		t.Fatal("the caller's labels were sorted")
	}
}

func TestRandomContactsRoundTrip(t *testing.T) {
	text := rapid.StringMatching(`[ -~]{0,15}`)
	rapid.Check(t, func(t *rapid.T) {
		contact := CellContact{
			SecretHash: rapid.Uint64().Draw(t, "secret"), ClusterID: rapid.Uint64().Draw(t, "cluster"),
			Flags: rapid.Uint32().Draw(t, "flags"), VersionMin: 1, VersionMax: rapid.Uint8Min(1).Draw(t, "version"),
			Features: rapid.Uint32().Draw(t, "features"), KeysMax: rapid.Uint32().Draw(t, "keys"),
			Reach: rapid.SampledFrom([]wire.Reach{wire.ReachUnknown, wire.ReachPublic, wire.ReachPunched,
				wire.ReachRelayed}).Draw(t, "reach"),
			HomeRelays: [][]wire.CellID{nil, {7}, {9, 7}}[rapid.IntRange(0, 2).Draw(t, "homes")],
			Arch:       text.Draw(t, "arch"), Hostname: text.Draw(t, "hostname"), Software: text.Draw(t, "software"),
		}

		got, err := ParseCellContact(AppendCellContact(nil, contact))
		if err != nil || !reflect.DeepEqual(got, contact) {
			t.Fatalf("sent %+v\n got %+v, %v", contact, got, err)
		}
	})
}

func TestAppendersPanicOnInvalidValues(t *testing.T) {
	for name, f := range map[string]func(){
		"five candidates":     func() { AppendCellContact(nil, CellContact{Candidates: make([]Candidate, 5)}) },
		"candidate nowhere":   func() { AppendCellContact(nil, CellContact{Candidates: make([]Candidate, 1)}) },
		"versions reversed":   func() { AppendCellContact(nil, CellContact{VersionMin: 1}) },
		"status without life": func() { AppendCellStatus(nil, CellStatus{}) },
		"five claimants": func() {
			AppendCellStatus(nil, CellStatus{MemberState: Dead,
				Claimants: make([]wire.CellID, 5)})
		},
		"reserved claimant": func() {
			AppendCellStatus(nil, CellStatus{MemberState: Dead,
				Claimants: []wire.CellID{0}})
		},
		"endpoint nowhere": func() { AppendCellEndpoint(nil, CellEndpoint{Address: netip.IPv6Unspecified()}) },
	} {
		func() {
			defer func() {
				if recover() == nil {
					t.Errorf("%s: no panic", name)
				}
			}()
			f()
		}()
	}
}

// FuzzValues checks that the decoders do not panic, bound their results and round-trip.
func FuzzValues(f *testing.F) {
	f.Add(AppendCellContact(nil, testContact()))
	f.Add(AppendCellCapacity(nil, testCapacity))
	f.Add(AppendCellEndpoint(nil, testEndpoint))
	f.Add(AppendCellEndpoint(nil, fullEndpoint()))
	f.Add(AppendCellDenial(nil, testDenial))

	f.Fuzz(func(t *testing.T, b []byte) {
		if contact, err := ParseCellContact(b); err == nil {
			again, err := ParseCellContact(AppendCellContact(nil, contact))

			// Another writer's strings may be longer than ours and leave no space for labels.
			again.Arch, again.Hostname, again.Software = contact.Arch, contact.Hostname, contact.Software
			if len(again.Labels) < len(contact.Labels) {
				again.Labels = contact.Labels
			}
			if err != nil || !reflect.DeepEqual(again, contact) {
				t.Fatalf("contact %+v became %+v, %v", contact, again, err)
			}
		}

		if capacity, err := ParseCellCapacity(b); err == nil {
			if again, err := ParseCellCapacity(AppendCellCapacity(nil, capacity)); err != nil || again != capacity {
				t.Fatalf("capacity %+v became %+v, %v", capacity, again, err)
			}
		}

		if endpoint, err := ParseCellEndpoint(b); err == nil {
			again, err := ParseCellEndpoint(AppendCellEndpoint(nil, endpoint))
			if len(again.Instances) < len(endpoint.Instances) {
				again.Instances = endpoint.Instances
			}
			if err != nil || !reflect.DeepEqual(again, endpoint) {
				t.Fatalf("endpoint %+v became %+v, %v", endpoint, again, err)
			}
		}

		if denial, err := ParseCellDenial(b); err == nil {
			again, err := ParseCellDenial(AppendCellDenial(nil, denial))
			if again.Reason = denial.Reason; err != nil || !reflect.DeepEqual(again, denial) {
				t.Fatalf("denial %+v became %+v, %v", denial, again, err)
			}
		}
	})
}

func TestHostWithTooManyAddressesMayHaveAny(t *testing.T) {
	var c CellCapacity
	address := netip.MustParseAddr("2001:db8::")
	for range 100 {
		address = address.Next()
		c.Addresses += " " + address.String()
	}

	value := AppendCellCapacity(nil, c)
	parsed, err := ParseCellCapacity(value)
	if err != nil || len(value) > wire.ValueMax || !parsed.OffersAddress(address) {
		t.Errorf("%d bytes were parsed as %+v, %v", len(value), parsed, err)
	}
}
