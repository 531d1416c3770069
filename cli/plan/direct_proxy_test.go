package plan

import (
	"strings"
	"testing"

	"colloid.net/cli/accept"
	"colloid.net/internal/workload"
	"colloid.net/ipc/api"
)

const (
	plainProxy = "spread proxy { project gate; port 80:80 }\n"
	routedSite = "spread site { project shop; port 80; ingress shop.example.com }\n"
)

func viewWithDirectProxy(t *testing.T) *View {
	t.Helper()
	view := viewOf(t)
	view.add(t, "spread.proxy", Make(view, goalOf(t, plainProxy)).Steps[0].Spec)
	return view
}

func TestOnlyANewProxyWithoutRoutesIsDirect(t *testing.T) {
	for name, test := range map[string]struct {
		view *View
		file string
		want bool
	}{
		"a new one":               {viewOf(t), plainProxy, true},
		"a service that gains 80": {viewOf(t, "spread proxy { project gate }"), plainProxy, true},
		"a direct one":            {viewWithDirectProxy(t), plainProxy, true},
		"one behind the edge":     {viewOf(t, plainProxy), "spread proxy { project gate; port 80:80; port 443:443 }", false},
		"beside a stored route":   {viewOf(t, routedSite), plainProxy, false},
		"beside a new route":      {viewOf(t), plainProxy + routedSite, false},
		"with proxy_protocol":     {viewWithDirectProxy(t), "spread proxy { project gate; port 80:80; proxy_protocol true }", false},
		"on another port":         {viewOf(t), "spread proxy { port 8080:80 }", false},
	} {
		p := Make(test.view, goalOf(t, test.file))
		if got := FindStep(p.Steps, "proxy").Spec.Direct; got != test.want || len(p.At(LevelRefuse)) > 0 {
			t.Errorf("%s: direct is %t\n%s", name, got, messagesOf(p))
		}
	}
}

func TestARouteIsRefusedBesideADirectProxy(t *testing.T) {
	for _, test := range []struct {
		file     string
		accepted accept.Set
		says     string
	}{
		{routedSite, nil, "`colloid up -d --accept behind-edge` in the directory of project gate"},
		{routedSite, accept.Set{{Kind: accept.BehindEdge}}, "in the directory of project gate"},
		{plainProxy + routedSite, nil, "add --accept behind-edge"},
		{"spread proxy { project gate; port 80:80; ingress a.example.com }", nil, "add --accept behind-edge"},
		{plainProxy + routedSite, accept.Set{{Kind: accept.BehindEdge}}, ""},
	} {
		goal := goalOf(t, test.file)
		goal.Accepted, goal.Force = test.accepted, true
		p := Make(viewWithDirectProxy(t), goal)
		if has(p, CodeDirectProxy) != (test.says != "") || !strings.Contains(messagesOf(p), test.says) {
			t.Errorf("%s with %v: got\n%s", test.file, test.accepted, messagesOf(p))
		}
	}
}

// A server whose proxy had the ports during `colloid init` has no edge.
func TestRefusalBesideADirectProxyAlsoAsksForAMissingEdge(t *testing.T) {
	for _, edges := range [][]api.Edge{nil, {{}}} {
		view := viewWithDirectProxy(t)
		view.Status.Ingress = &api.Ingress{Edges: edges}

		said := messagesOf(Make(view, goalOf(t, routedSite)))
		if strings.Contains(said, "policy add edged") != (edges == nil) {
			t.Errorf("with %d edges, the refusal is:\n%s", len(edges), said)
		}
	}
}

func TestAnEarlierEditionKeepsItsContainer(t *testing.T) {
	const old, lines = "spread task { docker_compatible true; restart on-failure }", "restart on-failure:2; discard_output true"
	for name, test := range map[string]struct {
		edition   uint8
		more      string
		recreates bool
		want      Result
	}{
		"an earlier edition":  {0, "", false, Unchanged},
		"with another change": {0, "; env A b", false, Updated},
		"--force-recreate":    {0, "", true, Updated},
		"the current edition": {workload.CurrentEdition, "", false, Updated},
	} {
		view, stored := viewOf(t), goalOf(t, old).Workloads[0]
		stored.Spec.Edition = test.edition
		view.add(t, stored.Key, stored.Spec)

		goal := goalOf(t, "spread task { docker_compatible true; "+lines+test.more+" }")
		goal.Workloads[0].Origin, goal.Workloads[0].Recreates = FromCompose, test.recreates
		st := Make(view, goal).Steps[0]
		if isNew := test.want == Updated; st.Result != test.want || st.Spec.DiscardsOutput != isNew || (st.Spec.RestartLimit == 2) != isNew {
			t.Errorf("%s: %s, %+v", name, st.Result, st.Spec)
		}
	}
}
