package api

import "testing"

func TestWorkloadIsNotShownAsOKWhileItsPortErrs(t *testing.T) {
	w := WorkloadStatus{State: WorkloadOK, PortCheck: &PortCheck{State: PortsPending}}
	if state, _ := w.ShownState(); state != WorkloadOK {
		t.Errorf("before any answer, it is %s", state)
	}

	w.PortCheck.Failure = "port 80 answers 500, but answered 200 before"
	if state, reason := w.ShownState(); state != WorkloadRouteFailed || reason != w.PortCheck.Failure {
		t.Errorf("it is %s: %s", state, reason)
	}
}
