package cell

import (
	"fmt"
	"time"

	"colloid.net/ipc/api"
	"colloid.net/meshd/clock"
	"colloid.net/meshd/store/schema"
)

// Host load is for display only and is published rarely. Publishing it every second would cost a 1,000-cell cluster
// 3,000 writes per second.
const (
	// loadSmoothing is the time constant of the moving average.
	loadSmoothing = 30 * time.Second
	// loadPublishInterval is the minimum interval between writes of one metric.
	loadPublishInterval = 30 * time.Second
	// A metric is published when it has changed by at least 15% and at least 5 percentage points.
	loadRelativePercent = 15
	loadPoints          = 5
	// hundredth is the fixed-point scale. Integer arithmetic makes smoothing identical on every machine.
	hundredth = 100
)

// HostLoad is one sample, in hundredths of a percent.
type HostLoad struct{ CPU, Memory, Disk int }

// loadMetric is a smoothed metric and its last published value.
type loadMetric struct {
	known       bool
	average     int // hundredths of a point
	percent     int // last published value, in percent
	publishedAt clock.Instant
	published   bool
}

type loadState struct {
	sampled clock.Instant
	metrics [3]loadMetric // in the order of loadFields
}

var loadFields = [3]string{schema.LoadCPU, schema.LoadMemory, schema.LoadDisk}

// Load records a sample of the host's load. Call it about every 5 s.
func (c *Cell) Load(now clock.Instant, sample HostLoad) {
	c.now = now
	elapsed := now.Sub(c.load.sampled)
	c.load.sampled = now
	c.noteDisk(sample.Disk)

	for i, value := range [3]int{sample.CPU, sample.Memory, sample.Disk} {
		m := &c.load.metrics[i]
		if !m.known {
			m.publishedAt = now // wait a full interval for a meaningful average
		}

		m.add(min(max(value, 0), 100*hundredth), elapsed)
		if c.lifecycle.Phase() == Active && m.shouldPublish(now) {
			m.percent = (m.average + hundredth/2) / hundredth // rounded
			m.publishedAt = now
			m.published = true
			c.publish(schema.LoadKey(c.config.Self, loadFields[i]), schema.AppendLoad(nil, uint8(m.percent)))
		}
	}

	c.processChanges()
}

// Thresholds of the disk alarm, with hysteresis, in hundredths of a percent of the state directory's file system.
const (
	diskFull      = 100 * hundredth
	diskShort     = 95 * hundredth
	diskShortOver = 94 * hundredth
)

// noteDisk updates the disk alarm from the current, unsmoothed usage.
func (c *Cell) noteDisk(used int) {
	const hint = "Free some space on that disk, or enlarge the disk. `du -xh --max-depth=3 / | sort -h` on the host shows the largest directories."
	switch {
	case used >= diskFull: // do not wait for a write to fail
		c.alarms.raise(api.AlarmDiskFull.Critical("the disk of the state directory "+c.config.Directory+" is full",
			hint))
	case used >= diskShort, used >= diskShortOver && c.alarms.has(api.AlarmDiskFull):
		c.alarms.raise(api.AlarmDiskFull.Warning(fmt.Sprintf("the disk of the state directory %s is %d %% full",
			c.config.Directory, used/hundredth), hint))
	default:
		c.alarms.clear(api.AlarmDiskFull)
	}
}

// add updates the moving average, weighting the sample by the elapsed time.
func (m *loadMetric) add(value int, elapsed time.Duration) {
	if !m.known || elapsed >= loadSmoothing { // there is no history, or it is too old to count
		m.known, m.average = true, value
		return
	}
	m.average += (value - m.average) * int(elapsed/time.Millisecond) / int(loadSmoothing/time.Millisecond)
}

// shouldPublish reports whether the interval has passed and the average is new or has moved by both thresholds.
func (m *loadMetric) shouldPublish(now clock.Instant) bool {
	if now.Sub(m.publishedAt) < loadPublishInterval {
		return false
	}
	if !m.published {
		return true
	}

	moved := m.average - m.percent*hundredth
	if moved < 0 {
		moved = -moved
	}

	return moved >= loadPoints*hundredth && moved*100 >= m.percent*hundredth*loadRelativePercent
}
