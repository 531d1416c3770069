package workload

import (
	"strings"
	"testing"
)

func TestSyncVolumesRefuseSettingsThatWouldBeIgnored(t *testing.T) {
	parse := func(settings string) ([]Block, error) {
		return Parse("test", []byte("stateful db { image example.com/db:1; replication sync; "+settings+" }"))
	}
	blocks, err := parse("volume data /data size=1gb")
	if err != nil {
		t.Fatal(err)
	}
	if decoded, err := Decode(mustEncode(t, blocks[0].Spec)); err != nil || decoded.Replication != ReplicationSync {
		t.Fatalf("decoded %+v, %v", decoded, err)
	}

	for settings, want := range map[string]string{
		"":                                        "add a volume",
		"volume data /data freeze=5s":             "never pauses",
		"volume data /data keep=65":               "at most 64",
		"volume data /data size=1mb":              "out of range",
		"volume data /data; failover ap":          "two writers",
		"volume data /data; failover_after 1s":    "from 2s",
		"volume data /data; max_loss 1h":          "never loses data saved with fsync",
		"volume data /data; replication_factor 6": "expected 1 to 5",
	} {
		if _, err := parse(settings); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("%q: got %v, want an error with %q", settings, err, want)
		}
	}
}

func TestSettingsThatNeedASynchronousVolume(t *testing.T) {
	for _, settings := range []string{"volume d /d write_back=false", "volume d /d; failover_after 2s"} {
		text := "stateful db { image example.com/db:1; " + settings
		if _, err := Parse("test", []byte(text+" }")); err == nil || !strings.Contains(err.Error(), "replication sync") {
			t.Errorf("%q without a kind: got %v", settings, err)
		}

		blocks, err := Parse("test", []byte(text+"; replication sync }"))
		if err != nil {
			t.Fatal(err)
		}
		if decoded, err := Decode(mustEncode(t, blocks[0].Spec)); err != nil || decoded.Volumes[0] != blocks[0].Spec.Volumes[0] {
			t.Errorf("%q: decoded %+v, %v", settings, decoded, err)
		}
	}
}
