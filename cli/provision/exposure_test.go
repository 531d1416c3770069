package provision

import (
	"fmt"
	"strings"
	"testing"

	"colloid.net/internal/workload"
)

func TestPlanNamesThePortsThatANewHostOpens(t *testing.T) {
	blocks, err := workload.Parse("test", []byte("spread nodered { image a; port 1880:80; port 127.0.0.1:1881:81; port 192.168.1.2:1882:82 }"))
	if err != nil {
		t.Fatal(err)
	}

	text := fmt.Sprint(describeExposure(map[string]*workload.Spec{blocks[0].Key(): blocks[0].Spec}))
	if !strings.Contains(text, "OPEN port 1880:80 of nodered") {
		t.Errorf("got %s", text)
	}
}
