package compose

import (
	"cmp"
	"fmt"
	"os"
	"path/filepath"
	"reflect"
	"slices"
	"strings"
	"testing"

	"github.com/compose-spec/compose-go/v2/types"

	"colloid.net/cli/filetree"
	"colloid.net/internal/testenv"
)

// sampleProject has one of each kind of object in which a field can matter. The test changes the service web.
const sampleProject = `name: shop
x-colloid: {host: {host1: [/absent]}}
services:
  web:
    image: web
    build: {context: ., secrets: [inline], ssh: [default]}
    depends_on: [db]
    healthcheck: {test: [CMD, check]}
    cpu_quota: 50000
    ports: ["80:80"]
    devices: [/dev/fuse]
    ulimits: {nofile: {soft: 1, hard: 2}}
    networks: {back: {}, front: {}}
    secrets: [inline]
    configs: [inline]
    volumes: ["data:/data", /anonymous, "./conf:/conf:ro", "./new:/new", "/absent:/host", {type: tmpfs, target: /tmp}]
  db: {image: db}
networks: {back: {internal: true}, front: {}}
volumes: {data: {}}
secrets: {inline: {environment: HOME}}
configs: {inline: {content: text}}
`

// withoutEffect lists the keys, or KEY=VALUE, that may be set without any result or message, with the reason.
var withoutEffect = map[string]string{
	`services.profiles services.extends.file services.extends.service services.env_file.path services.env_file.required
		services.env_file.format services.links networks.external`: "compose-go has applied it while loading",

	`services.deploy.mode=replicated services.deploy.update_config.failure_action=pause services.deploy.endpoint_mode=vip
		services.restart=on-failure services.cgroup=private services.init=false services.ipc=private services.runtime=runc
		services.pull_policy=missing services.pull_policy=if_not_present networks.driver=bridge networks.driver=overlay
		networks.attachable networks.enable_ipv6=true`: "that is how Colloid behaves anyway",

	`services.ports.name services.ports.app_protocol services.volumes.consistency secrets.name configs.name`: "" +
		"Docker Compose on Linux ignores it too",

	"services.deploy.update_config.order=other services.depends_on.condition=other secrets.content": "the schema rejects it",

	"volumes.external": "the deploy refuses such a volume if the cluster lacks it",

	"models.name models.model models.context_size models.runtime_flags": "a service that uses a model is refused",

	"services.volumes.bind.selinux":          "the local directory is not mounted; it is announced for a host directory",
	"services.volumes.bind.create_host_path": "it concerns only a missing directory inside the project",
}

// A field that compose-go gains, or that support.go lists although nothing reads it, fails this test.
func TestEveryFieldChangesTheResultOrIsAnnounced(t *testing.T) {
	testenv.Full(t)
	directory := t.TempDir()
	file := filepath.Join(directory, "compose.yaml")
	if err := os.WriteFile(file, []byte(sampleProject), 0o600); err != nil {
		t.Fatal(err)
	}
	if err := os.Mkdir(filepath.Join(directory, "conf"), 0o700); err != nil {
		t.Fatal(err)
	}

	sample, err := Open(Options{Files: []string{file}, Variables: []string{"HOME=/"}})
	if err != nil {
		t.Fatal(err)
	}
	if _, _, err := sample.Convert(nil); err != nil {
		t.Fatal(err)
	}

	original := convertChanged(sample, func(reflect.Value) {})
	root := field{edit: func(project reflect.Value, f func(reflect.Value)) { f(project) }}
	walkFields(reflect.ValueOf(sample.model).Elem(), root, func(f field) bool {
		// The parents of the field exist in both conversions, so that only the field itself can make a difference.
		before := convertChanged(sample, func(project reflect.Value) { f.edit(project, func(reflect.Value) {}) })
		if before.messages != original.messages {
			return false // it is announced or refused as a whole
		}
		if f.current.Kind() == reflect.Struct {
			return true
		}

		for _, value := range otherValues(f) {
			after := convertChanged(sample, func(project reflect.Value) { f.edit(project, func(v reflect.Value) { v.Set(value) }) })
			setting := fmt.Sprintf("%s=%v", f.key, reflect.Indirect(value))
			isExcused := lookup(withoutEffect, f.key) != "" || lookup(withoutEffect, setting) != ""
			if after == before && !isExcused {
				t.Errorf("%s%s is accepted, but has no effect", setting, f.place)
			}
		}
		return true
	})
}

// conversion is all that an operator gets from a project.
type conversion struct{ result, messages string }

// convertChanged converts a copy of a project after a change to its model.
func convertChanged(original *Project, change func(model reflect.Value)) conversion {
	model, _ := original.model.WithProfiles(nil) // a deep copy
	change(reflect.ValueOf(model).Elem())

	p := &Project{Name: NativeName(model.Name), Used: map[string]bool{}, model: model, absolute: original.absolute}
	p.files = &filetree.Project{Root: "/", Consent: func(string) error { return nil }}
	p.index = newIndex(p)
	_, text, _ := p.Convert(nil)
	builds, _ := p.Builds("")
	slices.Sort(p.problems)

	return conversion{fmt.Sprint(text, builds, p.AlwaysPulls("shop-web"), p.NeverPulls("shop-web")), fmt.Sprint(p.problems, p.Warnings, p.Notes)}
}

// field is one place in a project that a file can set.
type field struct {
	key     string // such as services.volumes.bind.propagation
	place   string // the elements of lists and maps that lead to it
	current reflect.Value
	// edit calls a function with the field in a project. It creates the parents that are missing.
	edit func(project reflect.Value, f func(reflect.Value))
}

// walkFields calls visit for each object at or below v and, if that returns true, for the object's fields.
func walkFields(v reflect.Value, at field, visit func(field) bool) {
	at.current = v
	descend := func(child reflect.Value, key, place string, enter func(parent reflect.Value, f func(reflect.Value))) {
		edit := func(root reflect.Value, f func(reflect.Value)) { at.edit(root, func(v reflect.Value) { enter(v, f) }) }
		walkFields(child, field{key: key, place: at.place + place, edit: edit}, visit)
	}

	switch kind := v.Kind(); {
	case !hasObjects(v.Type()):
		visit(at)
	case kind == reflect.Pointer:
		child := reflect.New(v.Type().Elem()).Elem()
		if !v.IsNil() {
			child = v.Elem()
		}
		descend(child, at.key, "", func(v reflect.Value, f func(reflect.Value)) {
			if v.IsNil() {
				v.Set(reflect.New(v.Type().Elem()))
			}
			f(v.Elem())
		})
	case kind == reflect.Struct && visit(at):
		for _, member := range reflect.VisibleFields(v.Type()) {
			name, _, _ := strings.Cut(member.Tag.Get("yaml"), ",")
			if member.Anonymous || !member.IsExported() || name == "-" || member.Name == "Extensions" {
				continue
			}

			key := strings.TrimPrefix(at.key+"."+cmp.Or(name, strings.ToLower(member.Name)), ".")
			descend(v.FieldByIndex(member.Index), key, "", func(v reflect.Value, f func(reflect.Value)) { f(v.FieldByIndex(member.Index)) })
		}
	case kind == reflect.Slice:
		if v.Len() == 0 {
			v = reflect.MakeSlice(v.Type(), 1, 1)
		}
		for i := range v.Len() {
			descend(v.Index(i), at.key, fmt.Sprintf(" [%d]", i), func(v reflect.Value, f func(reflect.Value)) {
				if v.Len() == 0 {
					v.Set(reflect.MakeSlice(v.Type(), 1, 1))
				}
				f(v.Index(i))
			})
		}
	case kind == reflect.Map:
		name := reflect.ValueOf("new")
		for _, key := range []string{"web", "db", "front", "data", "inline", "nofile"} {
			if v.MapIndex(reflect.ValueOf(key)).IsValid() {
				name = reflect.ValueOf(key)
				break
			}
		}

		descend(elementOf(v, name), at.key, "", func(v reflect.Value, f func(reflect.Value)) {
			if v.IsNil() {
				v.Set(reflect.MakeMap(v.Type()))
			}
			element := elementOf(v, name)
			f(element)
			v.SetMapIndex(name, element)
		})
	}
}

func hasObjects(t reflect.Type) bool {
	for t.Kind() == reflect.Pointer || t.Kind() == reflect.Slice || t.Kind() == reflect.Map {
		t = t.Elem()
	}
	return t.Kind() == reflect.Struct
}

// elementOf returns a settable copy of a map's element, which may be missing.
func elementOf(m, key reflect.Value) reflect.Value {
	element := reflect.New(m.Type().Elem()).Elem()
	if existing := m.MapIndex(key); existing.IsValid() {
		element.Set(existing)
	}
	return element
}

// enumerations lists the values of the keys that take only certain words, besides those that support.go names.
const enumerations = `restart=no restart=always restart=unless-stopped restart=on-failure deploy.mode=replicated deploy.mode=global
	deploy.mode=replicated-job deploy.restart_policy.condition=none deploy.restart_policy.condition=any ports.mode=host
	ports.protocol=udp depends_on.condition=service_healthy depends_on.condition=service_completed_successfully
	deploy.update_config.order=start-first volumes.bind.propagation=rshared volumes.bind.recursive=readonly platform=linux/arm64`

// otherValues returns values that differ from the present one of a field.
func otherValues(f field) (values []reflect.Value) {
	if f.current.Kind() == reflect.String {
		_, key, _ := strings.Cut(f.key, ".")
		for word := range strings.FieldsSeq(enumerations + " " + serviceSupport.translated + " " + networkSupport.translated) {
			if value, found := strings.CutPrefix(word, key+"="); found {
				values = append(values, reflect.ValueOf(value).Convert(f.current.Type()))
			}
		}
	}

	values = append(values, samplesOf(f.current.Type())...)
	return slices.DeleteFunc(values, func(v reflect.Value) bool { return reflect.DeepEqual(v.Interface(), f.current.Interface()) })
}

func samplesOf(t reflect.Type) (samples []reflect.Value) {
	add := func(values ...any) {
		for _, value := range values {
			samples = append(samples, reflect.ValueOf(value).Convert(t))
		}
	}

	switch kind := t.Kind(); {
	case t == reflect.TypeFor[types.Duration]() || t == reflect.TypeFor[types.UnitBytes]():
		add(7_000_000_000)
	case kind == reflect.Bool:
		add(true, false)
	case kind == reflect.String:
		add("other")
	case kind == reflect.Pointer:
		for _, sample := range samplesOf(t.Elem()) {
			pointer := reflect.New(t.Elem())
			pointer.Elem().Set(sample)
			samples = append(samples, pointer)
		}
	case kind == reflect.Slice:
		samples = append(samples, reflect.Append(reflect.Zero(t), samplesOf(t.Elem())[0]))
	case kind == reflect.Map:
		m := reflect.MakeMap(t)
		m.SetMapIndex(reflect.ValueOf("other"), samplesOf(t.Elem())[0])
		samples = append(samples, m)
	default:
		add(7)
	}

	return samples
}
