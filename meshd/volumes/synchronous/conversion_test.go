package synchronous

import (
	"testing"
	"time"

	"colloid.net/internal/workload"
	"colloid.net/ipc/api"
	"colloid.net/ipc/blockpb"
)

func TestAConversionAdmitsOnlyItsOwnSteps(t *testing.T) {
	const none, copying, settled = workload.ConversionNone, workload.ConversionCopying, workload.ConversionSettled
	for _, test := range []struct {
		from, to        workload.Conversion
		switches, edits bool
		isValid         bool
		id              uint32
	}{
		{from: none, to: copying, isValid: true},
		{from: copying, to: settled, isValid: true},
		{from: copying, to: settled, switches: true, isValid: true},
		{from: settled, to: none, isValid: true},
		{from: copying, to: settled, id: 7, isValid: true},
		{from: copying, to: settled, id: 7, switches: true},
		{from: none, to: settled, switches: true},
		{from: none, to: copying, switches: true},
		{from: copying, to: none},
		{from: copying, to: copying, edits: true},
		{from: settled, to: settled, switches: true},
		{from: settled, to: none, switches: true},
		{from: settled, to: copying},
	} {
		c := newCell(t, 3)
		c.settle(1)
		c.spec = new(*c.spec)
		c.spec.Conversion = test.from
		next := c.spec.WithKind(!test.switches)
		next.Conversion = test.to

		next.ConversionID = test.id
		if test.edits {
			next.Image += "2"
		}

		value, err := workload.Encode(next)
		if err != nil {
			t.Fatal(err)
		}
		if err := c.parent.Registration().Validate(testKey, value); (err == nil) != test.isValid {
			t.Errorf("%+v: got %v", test, err)
		}
		if _, stop, _ := c.parent.Gate(testKey, 0); stop != (test.from != none) {
			t.Errorf("%+v: the workload must stop: %v", test, stop)
		}

		if err := c.parent.Registration().Validate(testKey, nil); (err == nil) != (test.from == none) {
			t.Errorf("%+v: deleting the workload: %v", test, err)
		}
	}
}

// The command removes the unwanted volumes that it sees after the confirmation. One that appeared later would stay, and
// keep the workload from starting.
func TestAbandonedConversionIsConfirmedOnlyOnceItsVolumeIsReported(t *testing.T) {
	c := newCell(t, 3)
	c.snapshots.HasVolumes = true
	enter := func(phase workload.Conversion) {
		c.spec = specOf(t, "replication snapshot; volume data /data")
		c.spec.Conversion = phase
		c.changes++
		c.wait(time.Second)
	}

	isConfirmed := func() bool { return string(c.values[keyOf(testGroup, "held", 1)]) == c.spec.ConversionStep() }

	enter(workload.ConversionCopying)
	if c.command.GetAction() != blockpb.Action_ACTION_CREATE || !isConfirmed() {
		t.Fatalf("got %v, confirmed: %v; want the volume to be created", c.command, isConfirmed())
	}

	enter(workload.ConversionSettled)
	if isConfirmed() {
		t.Fatal("the cell confirmed while blockd was creating the volume")
	}

	c.c.HelperStatus(c.status(1, 1, 1))
	c.wait(time.Second)
	if !isConfirmed() {
		t.Fatal("the cell did not confirm after blockd had created the volume")
	}
}

// A volume is not backed up while status lists its conversion.
func TestCellThatDiedDuringAConversionDoesNotProlongIt(t *testing.T) {
	c := newCell(t, 3)
	c.settle(1)
	c.Publish(keyOf(testGroup, "held", 3), []byte("a step"))
	c.wait(time.Second)

	var status api.Status
	c.c.describeConversions(&status)
	if len(status.Conversions) != 1 {
		t.Fatalf("got the conversions %v while a living cell holds the workloads", status.Conversions)
	}

	c.kill(3)
	c.c.describeConversions(&status)
	if len(status.Conversions) != 0 {
		t.Errorf("got the conversions %v after that cell has died", status.Conversions)
	}
}
