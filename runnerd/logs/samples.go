package logs

import (
	"bytes"
	"encoding/json"
	"os"
	"path/filepath"
	"time"

	"colloid.net/ipc/attach"
)

const (
	// samplesName is the directory of usage samples. Each file has one hour of them, as one attach.Usage per line.
	samplesName = "usage"
	hourLayout  = "2006-01-02T15"
)

// AppendSample stores a usage sample. It is best effort.
func AppendSample(state string, sample attach.Usage) {
	if len(sample.Instances) == 0 {
		return
	}

	directory := filepath.Join(state, samplesName)
	_ = os.Mkdir(directory, 0o700)
	name := time.UnixMilli(sample.UnixMilliseconds).UTC().Format(hourLayout)
	file, err := os.OpenFile(filepath.Join(directory, name), os.O_WRONLY|os.O_CREATE|os.O_APPEND, 0o600)
	if err != nil {
		return
	}
	defer file.Close()

	// The newline comes first, so that a line that a crash has cut off spoils no other.
	sample.Past = true
	_, _ = file.Write(append([]byte("\n"), sample.Encode()...))
}

// CopySamples calls send with each stored sample, encoded and oldest first.
func CopySamples(state string, send func([]byte) error) error {
	directory := filepath.Join(state, samplesName)
	entries, _ := os.ReadDir(directory)
	for _, entry := range entries {
		text, _ := os.ReadFile(filepath.Join(directory, entry.Name())) // it may just have expired
		for line := range bytes.SplitSeq(text, []byte("\n")) {
			if len(line) > attach.PayloadMax || !json.Valid(line) {
				continue
			}
			if err := send(line); err != nil {
				return err
			}
		}
	}

	return nil
}

// PruneSamples removes the samples that have expired and, while isTight returns true, those before the present hour.
func PruneSamples(state string, now time.Time, isTight func() bool) {
	directory := filepath.Join(state, samplesName)
	entries, _ := os.ReadDir(directory)
	for _, entry := range entries {
		hour, _ := time.Parse(hourLayout, entry.Name())
		age := now.Sub(hour.Add(time.Hour))
		if age.Abs() > attach.UsageRetention || (age > 0 && isTight()) {
			_ = os.Remove(filepath.Join(directory, entry.Name()))
		}
	}
}
