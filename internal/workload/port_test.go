package workload

import (
	"reflect"
	"strings"
	"testing"
)

func parseLines(lines string) (*Spec, error) {
	blocks, err := Parse("f", []byte("stateful a {\nimage a\n"+lines+"\n}"))
	if err != nil {
		return nil, err
	}
	return blocks[0].Spec, nil
}

func TestRangesModesAndAwaitedDataRoundTrip(t *testing.T) {
	for _, line := range []string{
		"port 10000-10100:20000-20100/udp", "port [::1]:7000-7001:7000-7001", "port 65534-65535:1-2",
		"network_mode internal", "network_mode none", "network_mode host a", "volume data /data await_data=3",
		"volume data /data await_import=1",
	} {
		spec, err := parseLines(line)
		if err != nil {
			t.Fatal(err)
		}
		decoded, err := Decode(mustEncode(t, spec))
		if err != nil || !reflect.DeepEqual(decoded, spec) || !strings.Contains(Format("stateful.a", decoded), line+"\n") {
			t.Errorf("%s: got %+v, %v", line, decoded, err)
		}
	}
}

func TestInvalidRangesModesAndFills(t *testing.T) {
	for lines, want := range map[string]string{
		"port 10-20:10-21":                             "equal length",
		"port 20-10:20-10":                             "equal length",
		"port 10-20":                                   "only a container can publish a range",
		"port 10-20:10-20; port 15:80":                 "given twice",
		"port 1000-3000:1000-3000":                     "at most 1024",
		"network_mode host":                            "needs the name",
		"network_mode internal a":                      "only host takes a name",
		"network_mode host a; port 80":                 "outside the cluster network",
		"network_mode host a; sysctl net.ipv4.a 1":     "would change the host",
		"volume data /data from=data; replicas 2":      "only one replica",
		"volume data /data await_data=1; replicas all": "cannot wait",
	} {
		if _, err := parseLines(lines); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("%s: got %v, want %q", lines, err, want)
		}
	}
}

func FuzzPort(f *testing.F) {
	for _, text := range []string{"80", "80:8080/udp", "[::1]:10-20:30-40", "0.0.0.0:1:1"} {
		f.Add(text)
	}

	f.Fuzz(func(t *testing.T, text string) {
		port, ok := parsePort(text)
		if again, _ := parsePort(port.String()); ok && again != port {
			t.Errorf("%q is %+v, but its own text is %+v", text, port, again)
		}
	})
}

func TestOnlyAnUnintendedDatabasePortIsExposed(t *testing.T) {
	for text, want := range map[string]string{
		"5432:5432": "PostgreSQL", "16379:6379": "Redis", "5432": "", "8080:80": "", "0.0.0.0:5432:5432": "", "127.0.0.1:5432:5432": "",
	} {
		port, _ := parsePort(text)
		if got := (&Spec{Runtime: RuntimeOCI}).ExposedDatabase(port); got != want {
			t.Errorf("%s exposes %q, want %q", text, got, want)
		}
	}
}
