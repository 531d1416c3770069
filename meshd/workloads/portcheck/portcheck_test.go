package portcheck

import (
	"fmt"
	"math"
	"slices"
	"testing"
	"time"

	"colloid.net/internal/workload"
	"colloid.net/ipc/api"
	"colloid.net/ipc/runnerpb"
	"colloid.net/meshd/clock"
	"colloid.net/meshd/mesh/wire"
)

// bench is one workload and the cell that asks it.
type bench struct {
	Checker
	Subject
	now      clock.Instant
	value    []byte
	requests map[uint16]int
}

// run lets time pass while the ports answer with some statuses, and returns the state of the check.
func (b *bench) run(d time.Duration, statuses map[uint16]int) api.PortCheckState {
	b.requests = map[uint16]int{}
	for end := b.now.Add(d); b.now < end; b.now = b.now.Add(time.Second) {
		record := Decode(b.value)
		ask, _ := b.Step(b.now, b.Subject, &record)
		b.value = record.Encode()

		var answers []api.PortAnswer
		for _, port := range ask {
			b.requests[port]++
			answers = append(answers, api.PortAnswer{Port: port, Status: statuses[port]})
		}
		if len(ask) > 0 {
			b.Take(b.now, b.Serial, answers)
		}
	}

	if check := Decode(b.value).Describe(b.Release, true); check != nil {
		return check.State
	}
	return ""
}

func newBench(statuses map[uint16]int) *bench {
	b := &bench{now: 1, Release: 1, Published: []uint16{80}, Exposed: []uint16{9000}, Deadline: time.Minute}
	b.IsReachable = func() bool { return true }
	b.run(time.Hour, statuses)
	return b
}

func TestWhichAnswersAReleaseMustKeep(t *testing.T) {
	for _, row := range []struct {
		before, after int
		want          api.PortCheckState
	}{
		{200, 302, api.PortsPassed}, {301, 401, api.PortsPassed}, {200, 403, api.PortsPassed}, {404, 400, api.PortsPassed},
		{200, 404, api.PortsFailed}, {200, 500, api.PortsFailed}, {404, 502, api.PortsFailed},
		{200, api.StatusSilent, api.PortsFailed}, {200, api.StatusNotHTTP, api.PortsFailed},
		{500, 500, ""}, {api.StatusNotHTTP, 500, ""}, {api.StatusSilent, 500, ""},
	} {
		b := newBench(map[uint16]int{80: row.before})
		b.Release++
		if got := b.run(2*time.Minute, map[uint16]int{80: row.after}); got != row.want {
			t.Errorf("%d after %d: got %q, want %q", row.after, row.before, got, row.want)
		}
	}
}

func TestAReleaseFailsAtItsDeadlineAndRecoversWithOneAnswer(t *testing.T) {
	good, bad := map[uint16]int{80: 200, 9000: api.StatusNotHTTP}, map[uint16]int{80: 500}
	b := newBench(good)
	if b.requests[80] != 1 || b.requests[9000] != 1 {
		t.Errorf("the first release got the requests %v", b.requests)
	}

	var states []api.PortCheckState
	for range 2 { // a failed release does not lower the standard for the next
		b.Release++
		states = append(states, b.run(50*time.Second, bad), b.run(20*time.Second, bad))
	}
	b.Checker = Checker{} // meshd restarts
	states = append(states, b.run(5*time.Second, bad), b.run(time.Minute, good), b.run(time.Hour, bad))

	if got := fmt.Sprint(states); got != "[pending failed pending failed failed passed passed]" || len(b.requests) > 0 {
		t.Errorf("got %s, and later the requests %v", got, b.requests)
	}
}

func TestAPortThatIsNoLongerOfferedOwesNothing(t *testing.T) {
	b := newBench(map[uint16]int{80: 200, 9000: 200})
	b.Release, b.Exposed = 2, nil
	if got := b.run(5*time.Second, map[uint16]int{80: 200}); got != api.PortsPassed || b.requests[9000] > 0 {
		t.Errorf("got %s after the requests %v", got, b.requests)
	}
}

func TestWhichPortsAreAsked(t *testing.T) {
	spec := &workload.Spec{Ingress: []workload.Ingress{{Port: 3000}}, Ports: []workload.Port{
		{Host: 8080, Container: 80}, {Host: 25, Container: 2525}, {Host: 5433, Container: 5432}, {Container: 3000}, {Container: 9000},
		{Host: 53, Container: 53, Protocol: workload.UDP}, {Host: 7000, Container: 7000, Following: 9},
	}}

	published, exposed := Ports(spec, []uint16{22, 80, 443, 1883, 2525, 9000})
	if !slices.Equal(published, []uint16{80}) || !slices.Equal(exposed, []uint16{443, 9000}) {
		t.Errorf("got %v and %v", published, exposed)
	}
}

func TestAPortThatNeedsAProxyHeaderIsNotAsked(t *testing.T) {
	spec := &workload.Spec{Runtime: workload.RuntimeOCI, ProxyProtocol: true}
	spec.Ports = []workload.Port{{Host: 80, Container: 8080}, {Host: 81, Container: 81}}

	published, exposed := Ports(spec, []uint16{8080})
	if !slices.Equal(published, []uint16{81}) || len(exposed) > 0 {
		t.Errorf("got %v and %v", published, exposed)
	}
}

func TestTheLargestRecordFitsAKey(t *testing.T) {
	r := Record{Passed: math.MaxUint64, Failed: math.MaxUint64, Failure: api.PortAnswer{Port: 65535, Status: 500}, IsOverdue: true}
	for i := range uint16(runnerpb.CheckedPortsMax) {
		r.Answers = append(r.Answers, api.PortAnswer{Port: 60000 + i, Status: 200})
	}
	if size := len(r.Encode()); size > wire.ValueMax {
		t.Errorf("it has %d bytes", size)
	}
}

func FuzzDecode(f *testing.F) {
	f.Add([]byte(`{"passed":1,"failed":2,"failure":{"port":80,"status":500},"ports":{"80":200}}`))
	f.Fuzz(func(t *testing.T, value []byte) {
		r := Decode(value)
		r.Describe(2, true)
		if again := Decode(r.Encode()); !slices.Equal(again.Answers, r.Answers) {
			t.Errorf("%+v becomes %+v", r, again)
		}
	})
}
