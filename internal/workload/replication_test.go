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
		"volume data /data host=true":             "host directory",
		"volume data /data size=1mb":              "out of range",
		"volume data /data; failover ap":          "two writers",
		"volume data /data; failover_after 1m":    "fails over at once",
		"volume data /data; max_loss 1h":          "loses nothing",
		"volume data /data; replication_factor 6": "expected 1 to 5",
	} {
		if _, err := parse(settings); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("%q: got %v, want an error with %q", settings, err, want)
		}
	}
}
