package runnerd_test

import (
	"testing"

	"colloid.net/internal/testenv"
	"colloid.net/ipc/attach"
	"colloid.net/ipc/runnerpb"
	"colloid.net/runnerd/logs"
	"colloid.net/runnerd/runnerdtest"
)

func TestLogsAndUsageSurviveAReboot(t *testing.T) {
	testenv.Full(t)
	h := newHost(t)
	s := h.open()
	c := runnerdtest.Attach(t, s)
	id := c.Start("spread.box", 0, runnerdtest.Spec(h.binary, "sleep"))
	c.Await(id, ready)
	testenv.Eventually(t, "output", func() bool { return size(h.instanceFile(id, "log")) > 0 })
	s.Close()

	// A new runnerd takes its first sample without waiting for the next minute.
	s = h.open()
	testenv.Eventually(t, "a sample", func() (found bool) {
		_ = logs.CopySamples(h.directory, func([]byte) error {
			found = true
			return nil
		})
		return found
	})
	s.Close()

	h.reboot(id)
	c = runnerdtest.Attach(t, h.open())
	awaitNoFiles(t, h.instanceFile(id, "")) // its log is moved in the background
	firstFrame := func(request *runnerpb.Attach) []byte {
		file, err := c.Attach(id, request)
		if err != nil {
			t.Fatal(err)
		}
		defer file.Close()

		_, payload, _ := attach.NewReader(file).Next()
		return payload
	}

	history := &runnerpb.Logs{PreviousOf: "spread.box", History: true}
	line, _ := attach.ParseLine(firstFrame(&runnerpb.Attach{What: &runnerpb.Attach_Logs{Logs: history}}))
	if string(line.Text) != "sleeping" || line.UnixMilliseconds == 0 {
		t.Errorf("the log begins with %+v", line)
	}

	usage, err := attach.ParseUsage(firstFrame(&runnerpb.Attach{What: &runnerpb.Attach_Usage{Usage: &runnerpb.Usage{History: true}}}))
	if err != nil || !usage.Past || len(usage.Instances) != 1 {
		t.Fatalf("the samples begin with %+v: %v", usage, err)
	}
	if i := usage.Instances[0]; i.MemoryBytes == nil || i.CPUMicroseconds == nil {
		t.Errorf("nothing was measured: %+v", i)
	}
}
