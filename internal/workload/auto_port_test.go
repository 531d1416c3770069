package workload

import "testing"

func TestOnlyTheTCPPortOfAProcessCanBeAuto(t *testing.T) {
	for _, c := range []struct {
		runtime Runtime
		word    string
		isValid bool
	}{
		{RuntimeProcess, "8080:auto", true},
		{RuntimeProcess, "8080:auto/udp", false},
		{RuntimeProcess, "8080-8081:auto", false},
		{RuntimeProcess, "80:8080:auto", false},
		{RuntimeProcess, "127.0.0.1:8080:auto", false},
		{RuntimeProcess, "127.0.0.1:8080:8080:auto", false},
		{RuntimeProcess, "auto", false},
		{RuntimeOCI, "8080:auto", false},
		{RuntimeWasm, "8080:auto", false},
	} {
		port, isParsed := parsePort(c.word)
		if port.Host == 0 {
			port.Host = port.Container
		}

		var found problems
		spec := Spec{Runtime: c.runtime, Ports: []Port{port}}
		spec.checkPorts(&found)
		if isValid := isParsed && len(found) == 0; isValid != c.isValid {
			t.Errorf("port %s of runtime %v: valid %t, problems %v", c.word, c.runtime, isValid, found)
		}
	}
}
