package workloads

import (
	"testing"

	"colloid.net/internal/workload"
)

func TestRenamedServiceIsValidatedWithoutTheRouteThatItTakesOver(t *testing.T) {
	st := Step{Desired: desiredOf(t, "spread web { ingress a.example port=80; ingress b.example port=80 }")[0]}
	value, err := st.encodeWithout(map[string]string{"a.example": "spread.old"})
	if err != nil {
		t.Fatal(err)
	}

	validated, err := workload.Decode(value)
	if err != nil || len(validated.Ingress) != 1 || validated.Ingress[0].Host != "b.example" {
		t.Errorf("the cell is asked about %+v, %v", validated, err)
	}
	if len(st.Spec.Ingress) != 2 {
		t.Errorf("only these routes would be written: %+v", st.Spec.Ingress)
	}
}
