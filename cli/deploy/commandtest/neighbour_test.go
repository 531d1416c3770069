package commandtest

import (
	"fmt"
	"maps"
	"reflect"
	"slices"
	"sort"
	"strings"
	"testing"
	"time"

	"colloid.net/cli/client"
	"colloid.net/internal/canonjson"
	"colloid.net/internal/testenv"
	"colloid.net/internal/trust"
	"colloid.net/internal/trust/trusttest"
	"colloid.net/internal/workload"
	"colloid.net/ipc/api"
	"colloid.net/test/clitest"
)

const victim = `name: shop
x-colloid: {host: {host1: [/srv/shop]}}
volumes: {data: {}, logs: {}, media: {name: media}}
services:
  db: {image: 'IMAGE', volumes: ['data:/data', 'logs:/logs', 'media:/media']}
  web: {image: 'IMAGE', depends_on: [db], x-colloid: {ingress: shop.example port=80}}
  files: {image: 'IMAGE', volumes: ['/srv/shop:/files']}
`

// The neighbour's names begin with the victim's, as those of a preview often do.
const (
	neighbourPrefix   = "shop-pr-"
	neighbourSettings = "image a/b; group shop-pr-data; volume shop-pr-data /x; network shop-pr-net; alias a network=shop-pr-net; " +
		"ingress pr.example port=80 header.A=b; depends_on shop-pr-x; constraint a=b; tmpfs /t"
)

// eachString calls visit for each string below v. It lends an element to each empty list, so that no field is left out.
func eachString(v reflect.Value, path string, visit func(path string, s reflect.Value)) {
	switch v.Kind() {
	case reflect.String:
		visit(path, v)
	case reflect.Struct:
		for i := range v.NumField() {
			if field := v.Type().Field(i); field.IsExported() {
				eachString(v.Field(i), path+"."+field.Name, visit)
			}
		}
	case reflect.Slice:
		if v.Len() == 0 {
			v.Set(reflect.MakeSlice(v.Type(), 1, 1))
			defer v.SetZero()
		}
		for i := range v.Len() {
			eachString(v.Index(i), path, visit)
		}
	case reflect.Map, reflect.Pointer, reflect.Interface:
		panic("eachString cannot look into " + path)
	}
}

// namesIn returns all strings of the stored workloads.
func (l *laptop) namesIn() []string {
	names := map[string]bool{}
	for _, key := range l.WorkloadKeys() {
		names[key], names[client.NameOf(key)] = true, true
		eachString(reflect.ValueOf(l.Held(key)).Elem(), "", func(_ string, s reflect.Value) { names[s.String()] = true })
	}
	return slices.Sorted(maps.Keys(names))
}

// neighbour is a workload that the confined key has signed, and in which one string is one of the victim's.
type neighbour struct {
	change string
	*trust.Statement
}

func (l *laptop) neighbours(o trust.Operator, names []string) (all []neighbour) {
	for _, more := range []string{"", "project shop-pr-1; mount /srv/pr /pr host=host1"} {
		_, encoded := l.Encode("stateful a { " + neighbourSettings + "; " + more + " }")
		spec, _ := workload.Decode(encoded)
		if err := o.MayDeploy("stateful.shop-pr-a", encoded); err != nil {
			l.t.Fatal(err)
		}

		eachString(reflect.ValueOf(spec).Elem(), "", func(path string, s reflect.Value) {
			defer s.SetString(s.String())
			for _, name := range names {
				s.SetString(name)
				key := fmt.Sprint("stateful.", neighbourPrefix, len(all))
				value, err := workload.Encode(spec)
				if err == nil && o.MayDeploy(key, value) == nil {
					all = append(all, neighbour{path + "=" + name, trusttest.Sign(l.Store, o.Name, key, value)})
				}
			}
		})
	}
	return all
}

// effects returns the writes and deletions that have been signed, without their random parts.
func (l *laptop) effects() (all []string) {
	for _, s := range l.Signed {
		subject, value := s.Subject, s.Value
		if strings.Contains(subject, "-run-") {
			subject = "job.run"
		}

		if spec, err := workload.Decode(value); err == nil {
			spec.Client, spec.RestoreID, spec.Restore = "", 0, workload.Restore{Phase: spec.Restore.Phase}
			value = fmt.Append(nil, *spec)
		} else if !s.IsWorkload() {
			value = nil // a time
		}
		all = append(all, subject+" "+string(value))
	}

	slices.Sort(all)
	return slices.Compact(all)
}

func TestNeighbourChangesNoCommand(t *testing.T) {
	testenv.Full(t)
	first, second := strings.ReplaceAll(victim, "IMAGE", registry+"/a:1"), strings.ReplaceAll(victim, "IMAGE", registry+"/a:2")

	l := newLaptop(t)
	preview := trust.Operator{Name: "preview", Key: trusttest.Key("preview"), Role: trust.RoleDeploy, Prefixes: []string{neighbourPrefix}}
	preview.Hosts = []string{"pr.example"}
	entry, _ := canonjson.Marshal(preview)
	if _, err := l.Store.Add(trusttest.Sign(l.Store, "root", trust.PrefixOperator+preview.Name, entry)); err != nil {
		t.Fatal(err)
	}

	empty := l.Clone()
	l.must(apply, first)
	for _, r := range l.Releases[0].Revisions {
		empty.Backup = append(empty.Backup, api.BackupDefinition{Key: r.Key, Spec: r.Spec})
	}
	l.must(apply, second+"  old: {image: "+registry+"/a:1}")
	deployed := l.Clone()
	neighbours := l.neighbours(preview, l.namesIn())
	t.Logf("%d neighbours", len(neighbours))

	l.must("stop shop --wait=false", "")
	stopped := l.Clone()
	l.tear("stateful.shop-db")
	torn := l.Clone()

	for _, c := range []struct {
		state    clitest.State
		commands []string
	}{
		{empty, []string{up, "run -f FILE --no-deps db true", "restore shop --yes --force"}},
		{deployed, []string{
			up + " --remove-orphans", apply, "run -f FILE files true", "-f FILE stop", "-f FILE restart --wait=false",
			"-f FILE scale web=2 --wait=false", "-f FILE down --remove-orphans", "-f FILE down -v --yes --remove-orphans",
			"delete -p shop --volumes --yes", rollback + " --yes --remove-orphans", withData + " --yes",
		}},
		{stopped, []string{"-f FILE start --wait=false", "-f FILE cp db:/data/a a"}},
		{torn, []string{take, fromFile, up + " --force"}},
	} {
		for i, command := range c.commands {
			if i == 0 || testenv.InSample(i, 6) {
				t.Run(command, func(t *testing.T) { compareBeside(t, neighbours, c.state, command, first) })
			}
		}
	}
}

// compareBeside runs a command alone, and beside all neighbours at once. If the effects differ, it searches for the cause.
func compareBeside(t *testing.T, neighbours []neighbour, state clitest.State, command, file string) {
	run := func(beside []neighbour) ([]string, clitest.Result) {
		l := newLaptop(t)
		l.State = state.Clone()
		for _, n := range beside {
			l.Store.Heads[n.Subject] = []*trust.Statement{n.Statement}
		}
		if strings.HasPrefix(command, withData) {
			l.Volumed = snapshotOfFirstRelease
			l.Releases[1].Time = time.Time{}
		}

		r := l.run(command, file)
		return l.effects(), r
	}

	alone, r := run(nil)
	if !slices.ContainsFunc(alone, func(effect string) bool { return strings.Contains(effect, "shop-") }) {
		t.Fatalf("it changes nothing: %+v", r)
	}

	differs := func(last int) bool {
		effects, _ := run(neighbours[:last+1])
		return !slices.Equal(effects, alone)
	}
	if differs(len(neighbours) - 1) {
		culprit := sort.Search(len(neighbours)-1, differs)
		effects, r := run(neighbours[:culprit+1])
		t.Errorf("beside %s, it signs\n%q, and not\n%q\n%s", neighbours[culprit].change, effects, alone, r.Errors)
	}
}
