package ledger

import (
	"bytes"
	"crypto/ed25519"
	"encoding/json"
	"math"
	"slices"
	"strings"
	"testing"

	"colloid.net/internal/trust"
	"colloid.net/internal/trust/trusttest"
)

var testKey = ed25519.NewKeyFromSeed(make([]byte, ed25519.SeedSize))

// rosterWith certifies testKey in a role. The root "old" has been replaced by "root".
func rosterWith(role string, epoch uint64) *trust.Store {
	l, next := &trust.Store{Root: trusttest.Key("old"), Cluster: 7}, trusttest.Key("root")
	l.Add(trusttest.Sign(l, "old", trust.SubjectRoot, next[:]))
	for _, s := range trusttest.Roster("root", 7, epoch) {
		l.Add(s)
	}
	member, _ := json.Marshal(trust.Operator{Name: "member", Role: role, Key: trust.PublicKey(testKey)})
	l.Add(trusttest.Sign(l, "root", trust.PrefixOperator+"member", member))
	return l
}

func history(actors ...string) (c Chains) {
	for _, actor := range actors {
		c[Changes].Append(Entry{Actor: actor})
		c[Observations].Append(Entry{Actor: "cell-" + actor, Buffered: true})
	}
	return c
}

func export(c Chains, role string, epoch uint64) string {
	text, _ := c.Export(testKey, rosterWith(role, epoch), 1)
	return string(text)
}

func TestVerifyNamesTheFirstBrokenEntry(t *testing.T) {
	sign := func(c Chains) string { return export(c, trust.RoleControl, 2) }
	chains := history("anna", "ben", "carl")
	good := sign(chains)

	pick := func(text string, numbers ...int) (picked string) {
		for _, n := range numbers {
			picked += slices.Collect(strings.Lines(text))[n]
		}
		return picked
	}

	forged := sign(history("anna", "eve", "carl"))
	earlier, _ := ParseCheckpoint([]byte(sign(history("anna", "ben"))))
	for name, c := range map[string]struct{ text, want string }{
		"intact":           {good, ""},
		"expired":          {sign(Chains{chains[0], chains[1].Last(0)}), ""},
		"altered":          {strings.Replace(good, `"ben"`, `"eve"`, 1), "change 2 is"},
		"extra field":      {strings.Replace(good, `"ben"`, `"ben","Actor":"ben"`, 1), "change 2 is"},
		"unbuffered":       {strings.Replace(good, `,"buffered":true`, "", 1), "observation 1 is"},
		"removed":          {pick(good, 0, 1, 3, 4, 5, 6), "change 2 is"},
		"reordered":        {pick(good, 0, 2, 1, 3, 4, 5, 6), "change 1 is"},
		"truncated":        {pick(good, 0, 1, 2, 3, 4, 5), "observation 3 is"},
		"appended":         {good + pick(good, 6), "observation 4 is"},
		"hashed again":     {pick(good, 0) + pick(forged, 1, 2, 3, 4, 5, 6), "change 3 or an earlier"},
		"signed again":     {forged, "change 2 of the earlier"},
		"rolled back":      {sign(history("anna")), "change 2 of the earlier"},
		"without the past": {sign(Chains{chains[0].Last(1), chains[1]}), "change 1 is"},
		"checkpoint":       {strings.Replace(good, `"time":1`, `"time":2`, 1), "signature"},
		"by an admin":      {export(chains, trust.RoleAdmin, 2), "not certified"},
		"former member":    {export(chains, trust.RoleControl, 1), "older roster"},
		"empty":            {"", "not a ledger"},
	} {
		_, err := Verify([]byte(c.text), trusttest.Key("root"), earlier)
		if (err == nil) != (c.want == "") || err != nil && !strings.Contains(err.Error(), c.want) {
			t.Errorf("%s: got %v, want %q", name, err, c.want)
		}
	}

	for root, valid := range map[string]bool{"old": true, "other": false} {
		if _, err := Verify([]byte(good), trusttest.Key(root), nil); (err == nil) != valid {
			t.Errorf("root %s: %v", root, err)
		}
	}

	roster := rosterWith(trust.RoleAdmin, 2)
	entry := roster.Heads[trust.PrefixOperator+"member"][0]
	entry.Value = bytes.Replace(entry.Value, []byte(trust.RoleAdmin), []byte(trust.RoleControl), 1)
	text, _ := chains.Export(testKey, roster, 1)
	if _, err := Verify(text, trusttest.Key("root"), nil); err == nil {
		t.Error("accepted a forged certificate")
	}
}

func TestOnlyAdmittedCellsReport(t *testing.T) {
	roster := rosterWith(trust.RoleControl, 1)
	report := Report{Observations: []Observation{{Sequence: 1}}}
	check := func(r Report, want string) {
		t.Helper()
		if err := r.Verify(roster); (err == nil) != (want == "") || err != nil && !strings.Contains(err.Error(), want) {
			t.Errorf("got %v, want %q", err, want)
		}
	}

	report.Sign(testKey)
	check(report, "not admitted")

	sameID := report.Signer
	sameID[len(sameID)-1]++
	roster.Add(trusttest.Sign(roster, "admin", trust.PrefixAdmit+report.Cell().String(), sameID[:]))
	check(report, "not admitted")

	roster.Add(trusttest.Sign(roster, "admin", trust.PrefixAdmit+report.Cell().String(), report.Signer[:]))
	check(report, "")
	other := report
	other.Plane[0]++
	check(other, "signature")
	other.Sign(testKey)
	check(other, "another control plane")
	other.Observations = make([]Observation, ReportMax+1)
	check(other, "too large")
	roster.Add(trusttest.Sign(roster, "admin", trust.PrefixRevoke+report.Cell().String(), []byte("yes")))
	check(report, "revoked")
}

func TestObservationsAreRecordedOnceAndExpire(t *testing.T) {
	l := Ledger{Chains: history("anna")}
	l.Chains[Observations].Entries = make([]Entry, ObservationsMax)
	for range 2 {
		l.Observe(Entry{}, Report{Observations: []Observation{{Sequence: 5, Dropped: 9, Buffered: true}}})
	}

	last := l.Select(Query{Observations: true, Limit: 2})
	if last[0].Action != "overflow" || last[1].Number != 2 || !last[1].Buffered ||
		len(l.Chains[Observations].Entries) != ObservationsMax || len(l.Select(Query{})) != 1 {
		t.Errorf("got %+v", last)
	}
}

// No input from a host may make the ledger unverifiable.
func FuzzExport(f *testing.F) {
	f.Add("\xff\x00\n<\u2028"+strings.Repeat("é", textMax), int64(math.MaxInt64))
	f.Add(export(history("anna"), trust.RoleControl, 1), int64(-1))
	f.Fuzz(func(t *testing.T, text string, time int64) {
		ParseCheckpoint([]byte(text))
		Verify([]byte(text), trusttest.Key("root"), nil)
		var l Ledger
		l.Observe(Entry{Time: time}, Report{Observations: []Observation{{Sequence: 1, Time: time, Kind: text, Detail: text}}})
		if _, err := Verify([]byte(export(l.Chains, trust.RoleControl, 1)), trusttest.Key("root"), nil); err != nil {
			t.Fatal(err)
		}
	})
}
