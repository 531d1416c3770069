package ingress

import (
	"strings"
	"testing"
	"time"

	"colloid.net/internal/workload"
	"colloid.net/ipc/api"
	"colloid.net/meshd/store/schema"
	"colloid.net/meshd/workloads/gap"
)

// probe reports the result of a probe as edged does.
func (c *testCell) probe(failure string) {
	order := c.sync(api.EdgeReport{Edge: listening}).Routes[0].ProbeOrder
	result := &api.ProbeResult{Rollout: order.Rollout, Failure: failure}
	c.sync(api.EdgeReport{Edge: listening, Routes: map[string]api.RouteReport{"example.com": {Probe: result}}})
}

func (c *testCell) status(alarms ...api.Alarm) *api.Status {
	status := &api.Status{Workloads: []api.WorkloadStatus{{Key: "spread.web", Replicas: 1}}, Alarms: alarms}
	c.ingress.Status(status)
	c.ingress.statusPage(status, "")
	return status
}

func (c *testCell) expectProbe(state api.ProbeState, isAnswered bool) {
	c.t.Helper()
	if got := c.status().Ingress.Routes[0].Probe; got.State != state || got.Answered != isAnswered {
		c.t.Errorf("got %+v, want %s with answered %v", got, state, isAnswered)
	}
}

func TestOnlyAProbeFromAfterTheRolloutCounts(t *testing.T) {
	c := newCell(t)
	c.probe("")
	c.expectProbe(api.ProbeOK, true)

	c.specs["spread.web"].Image += "-next"
	c.expectProbe(api.ProbePending, false)
	c.probe("GET / returns 500")
	c.expectProbe(api.ProbeFailing, false)

	c.probe("")
	c.probe("GET / returns 500")
	c.expectProbe(api.ProbeFailing, true)
}

func TestAStopKeepsTheVerdictOnARelease(t *testing.T) {
	for _, failure := range []string{"", "GET / returns 500"} {
		c := newCell(t)
		c.probe(failure)

		for replicas, state := range []api.ProbeState{api.ProbeStopped, api.ProbePending} {
			c.specs["spread.web"].Replicas = uint16(replicas)
			c.Instant = c.Instant.Add(time.Hour)
			c.sync(api.EdgeReport{Edge: listening})

			want := api.RouteProbe{State: state, Failure: failure, Answered: failure == ""}
			if got := c.status().Ingress.Routes[0].Probe; got == nil || *got != want {
				t.Errorf("got %+v, want %+v", got, want)
			}
		}

		c.probe("GET / returns 502")
		c.expectProbe(api.ProbeFailing, failure == "")
		if c.status().HasAlarm(api.AlarmRouteFailing) {
			t.Error("the time for which the service was stopped counts towards the alarm")
		}
	}
}

func TestARouteThatFailsAtEveryEdgeRaisesAnAlarm(t *testing.T) {
	c := newCell(t)
	expectAlarm := func(want bool, when string, others ...api.Alarm) {
		t.Helper()
		if got := c.status(others...).HasAlarm(api.AlarmRouteFailing); got != want {
			t.Errorf("%s: the alarm is %v", when, got)
		}
	}

	c.probe("GET / returns 500")
	expectAlarm(false, "at first")

	c.Instant = c.Instant.Add(time.Minute)
	c.probe("GET / returns 502")
	expectAlarm(true, "after a minute")
	expectAlarm(false, "beside its cause", api.AlarmWorkloadUnavailable.Critical("", "").ForWorkload("spread.web"))
	expectAlarm(true, "beside another outage", api.AlarmWorkloadUnavailable.Critical("", "").ForWorkload("spread.other"))

	peer := schema.EdgeKey(2, c.ingress.subject(probePrefix, "example.com"))
	c.Publish(schema.EdgeKey(2, edgeSubject), c.marshal(listening))
	c.Publish(peer, c.marshal(probeRecord{Passed: 1}))
	c.Run(0)
	expectAlarm(false, "after a success at another edge")

	c.Publish(peer, c.marshal(probeRecord{Failure: "GET / returns 500", Since: c.Wall()}))
	c.Run(0)
	if !c.sync(api.EdgeReport{Edge: listening}).Routes[0].ProbeOrder.IsDoubted {
		t.Error("a failure at another edge asks for no probe")
	}
}

func TestAnOutageBeginsWhenItsProbeWasSent(t *testing.T) {
	c := newCell(t)
	result := &api.ProbeResult{Failure: "GET / gets no response within 30s", Seconds: 30}
	c.sync(api.EdgeReport{Edge: listening, Routes: map[string]api.RouteReport{"example.com": {Probe: result}}})

	if sites, _ := c.ingress.Sites(); sites[0].Silence != 30*time.Second {
		t.Errorf("got %+v", sites)
	}
}

func TestTheAlarmNamesAStoppedDatabase(t *testing.T) {
	c := newCell(t)
	c.specs["spread.db"] = &workload.Spec{}
	c.others = []gap.Member{{Key: "spread.db", IsRequired: true}}
	c.probe("GET / returns 500")
	c.Instant = c.Instant.Add(time.Minute)
	c.probe("GET / returns 500")

	alarms := c.status().Alarms
	if len(alarms) != 1 || !strings.Contains(alarms[0].Text, "db is stopped") || !strings.Contains(alarms[0].Hint, "colloid start db") {
		t.Errorf("got %+v", alarms)
	}
}

func TestTheFirstStartOfASiteIsNoOutage(t *testing.T) {
	c := newCell(t)
	c.others = []gap.Member{{Key: "spread.db", IsExpected: true}}
	expectOutage := func(want bool, when string) {
		t.Helper()
		c.probe("GET / returns 500")
		if sites, _ := c.ingress.Sites(); (sites[0].Failure != "") != want {
			t.Errorf("%s: got %+v", when, sites)
		}
	}

	expectOutage(false, "while the database is being created")

	c.others[0].Rollout.IsComplete = true
	expectOutage(true, "after the first rollout")

	c.probe("")
	c.others[0].Rollout.IsComplete = false
	expectOutage(true, "in a later rollout")
}

func TestWhichPathIsProbed(t *testing.T) {
	with := func(name, value string) *workload.Spec {
		return routed(workload.Ingress{Host: "example.com", Rules: []workload.RouteRule{{Name: name, Value: value}}})
	}
	stopped := with("probe", "/up")
	stopped.Replicas = 0

	for spec, want := range map[*workload.Spec]string{
		routed(workload.Ingress{Host: "example.com", Path: "/api"}): "/api",
		routed(workload.Ingress{Host: "*.example.com"}):             "",

		with("probe", "/up"):                    "/up",
		with("probe", "none"):                   "",
		with("redirect", "https://example.org"): "",
		with("maintenance", "back soon"):        "",
		stopped:                                 "",
	} {
		c := newCell(t)
		c.specs["spread.web"] = spec
		if got := c.sync(api.EdgeReport{Edge: listening}).Routes[0].ProbeOrder.Path; got != want {
			t.Errorf("%+v: got %q, want %q", spec.Ingress, got, want)
		}
	}
}

// Whatever edged reports, and whatever the store had before, a failure is published as a failure.
func FuzzProbeRecord(f *testing.F) {
	f.Add([]byte(`{"passed":1}`), "GET / returns 500")
	f.Add([]byte(`{"since":"x"`), "\x1b[2J<<<")
	f.Fuzz(func(t *testing.T, stored []byte, failure string) {
		c, route := newCell(t), api.Route{Host: "example.com", Workload: "web"}
		subject := c.ingress.subject(probePrefix, route.Name())
		c.ingress.records[1] = map[string][]byte{subject: stored}
		c.ingress.records[1][subject] = c.ingress.encodeProbe(route, &api.ProbeResult{Failure: "x" + failure})

		if record, ok := c.ingress.probeRecord(1, route); !ok || record.Failure == "" || record.Since.IsZero() {
			t.Errorf("got %+v", record)
		}
	})
}
