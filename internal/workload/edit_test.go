package workload

import (
	"bytes"
	"reflect"
	"slices"
	"strings"
	"testing"
)

func specWithFiles() *Spec {
	return &Spec{Runtime: RuntimeOCI, Image: "nginx", Replicas: 1, DockerCompatible: true, EnvironmentDigest: [32]byte{1}}
}

func TestEditKeepsTheInstanceAndTheDefinition(t *testing.T) {
	release := specWithFiles()
	release.UnknownInformative = [][]byte{{19, 0}, {21, 0}} // on both sides of the edit's record
	edited := release.Edited([32]byte{2}, true).Edited([32]byte{3}, true)

	decoded, err := Decode(mustEncode(t, edited))
	if err != nil || !reflect.DeepEqual(decoded, edited) {
		t.Fatalf("decoded %+v, %v", decoded, err)
	}
	if edited.InstanceDigest() != release.InstanceDigest() || edited.LayerDigest() != release.LayerDigest() || !SameRevision(edited, release) {
		t.Error("the edit is a new revision")
	}
	if !edited.HasEdit() || !reflect.DeepEqual(edited.Unedited(), release) || !slices.Equal(edited.Environments(), [][32]byte{{3}, {1}}) {
		t.Errorf("the release is lost: %+v", edited.Edit)
	}
	if ReadableBy(2, mustEncode(t, edited)) {
		t.Error("a host that knows no edits may have this one")
	}

	back := edited.Edited(release.EnvironmentDigest, true)
	if back.HasEdit() || back.EditID() != 0 || !back.Yields() {
		t.Errorf("an edit back to the release: %+v", back.Edit)
	}
}

func TestNewSecretsEndAnEdit(t *testing.T) {
	spec := specWithFiles().Edited([32]byte{2}, true)
	spec.EnvironmentDigest = [32]byte{9}

	decoded, err := Decode(mustEncode(t, spec))
	if err != nil || decoded.Edit != (Edit{}) || spec.HasEdit() || spec.InstanceDigest() == specWithFiles().InstanceDigest() {
		t.Errorf("the new secrets replace no instance: %+v, %v", decoded, err)
	}
}

func TestOnlyContainersWithFilesHaveEdits(t *testing.T) {
	process := &Spec{Runtime: RuntimeProcess, Image: "/bin/a", EnvironmentDigest: [32]byte{1}}
	bare := &Spec{Runtime: RuntimeOCI, Image: "a"}
	for _, spec := range []*Spec{process.Edited([32]byte{2}, false), bare.Edited([32]byte{2}, false), specWithFiles().Edited([32]byte{}, false)} {
		if err := spec.Validate(); err == nil || !strings.Contains(err.Error(), "invalid edit") {
			t.Errorf("%+v: %v", spec, err)
		}
	}
}

func TestEditsLoseTheirRaces(t *testing.T) {
	release, next := specWithFiles(), specWithFiles()
	next.Image = "caddy"
	first, second := release.Edited([32]byte{2}, true), release.Edited([32]byte{3}, true)
	scaled := new(*first)
	scaled.Replicas = 2
	unseen := next.Edited([32]byte{4}, false)

	for name, c := range map[string]struct{ values, want []*Spec }{
		"deploy":                          {[]*Spec{first, next}, []*Spec{next}},
		"deletion":                        {[]*Spec{first, nil}, []*Spec{nil}},
		"rollback":                        {[]*Spec{first, RolledBack(second, release)}, []*Spec{RolledBack(second, release)}},
		"undoing of edits":                {[]*Spec{release.Edited([32]byte{2}, false), release}, []*Spec{release}},
		"another edit":                    {[]*Spec{first, second}, []*Spec{second}},
		"scaling of an edited spec":       {[]*Spec{second, scaled}, []*Spec{scaled}},
		"scaling is no edit":              {[]*Spec{scaled, next}, []*Spec{scaled, next}},
		"deploy that a host has not seen": {[]*Spec{unseen, release}, []*Spec{unseen, release}},
		"conflict of others":              {[]*Spec{first, next, scaled}, []*Spec{next, scaled}},
	} {
		encoded := func(s *Spec) []byte {
			if s == nil {
				return nil
			}
			return mustEncode(t, s)
		}
		isSame := func(a, b *Spec) bool { return bytes.Equal(encoded(a), encoded(b)) }

		for range 2 { // in either order
			if got := Contenders(c.values, encoded); !slices.EqualFunc(got, c.want, isSame) {
				t.Errorf("%s: %+v remain", name, got)
			}
			slices.Reverse(c.values)
			slices.Reverse(c.want)
		}
	}
}

// tree returns files from words such as "/dir/", "/file=content" and "/link>target".
func tree(words string) (files []File) {
	for word := range strings.FieldsSeq(words) {
		if at, content, isFile := strings.Cut(word, "="); isFile {
			if name, isPEM := strings.CutPrefix(content, "pem:"); isPEM {
				content = "# bundle\n-----BEGIN CERTIFICATE-----\n" + name + "\n-----END CERTIFICATE-----\n"
			}
			files = append(files, File{Path: at, Mode: 0o444, Content: []byte(content)})
		} else if at, target, isLink := strings.Cut(word, ">"); isLink {
			files = append(files, File{Path: at, Mode: ModeLink | 0o777, Content: []byte(target)})
		} else {
			files = append(files, File{Path: strings.TrimSuffix(word, "/"), Mode: ModeDirectory | 0o755})
		}
	}
	return files
}

func TestEditChangesOnlyFiles(t *testing.T) {
	release := Environment{Variables: []Variable{{"A", "1"}}, Files: tree("/a=1 /d/ /d/x=1 /d/e/ /d/e/y=1 /d2=1"), Launch: []byte("l")}
	for name, c := range map[string]struct {
		change    func(*Environment)
		isAllowed bool
	}{
		"file":          {func(e *Environment) { e.Replace(tree("/a=2")) }, true},
		"directory":     {func(e *Environment) { e.Replace(tree("/d/ /d/e>x /d/z/ /d/z/z=1")) }, true},
		"variable":      {func(e *Environment) { e.Variables = []Variable{{"A", "2"}} }, false},
		"settings":      {func(e *Environment) { e.Launch = nil }, false},
		"new mount":     {func(e *Environment) { e.Replace(tree("/b=1")) }, false},
		"removed mount": {func(e *Environment) { e.Files = e.Files[1:] }, false},
		"other type":    {func(e *Environment) { e.Replace(tree("/a/")) }, false},
	} {
		edited := release
		c.change(&edited)
		if err := edited.CheckEdit(&release); (err == nil) != c.isAllowed {
			t.Errorf("%s: %v", name, err)
		}
	}

	release.Replace(tree("/d/"))
	if want := tree("/a=1 /d2=1 /d/"); !reflect.DeepEqual(release.Files, want) {
		t.Errorf("after the replacement of a directory: %+v", release.Files)
	}
}

func TestRollbackKeepsCertificates(t *testing.T) {
	old := &Environment{Files: tree("/a.pem=pem:AAAA /conf=good /le/ /le/archive/ /le/archive/1.pem=pem:AAAA /le/live/ " +
		"/le/live/cert.pem>../archive/1.pem /le/other>/conf")}
	present := &Environment{Files: tree("/a.pem=pem:BBBB /conf=bad /le/ /le/archive/ /le/archive/1.pem=pem:AAAA /le/archive/2.pem=pem:BBBB " +
		"/le/live/ /le/live/cert.pem>../archive/2.pem /le/loop>loop /le/new/ /le/new/chain>/le/live/cert.pem /le/new/notes=x /mount.pem=pem:CCCC")}

	kept := old.KeepSecrets(present)
	if want := []string{"/a.pem", "/le/archive/2.pem", "/le/live/cert.pem", "/le/new/chain"}; !slices.Equal(kept, want) {
		t.Errorf("kept %q, want %q", kept, want)
	}

	want := tree("/a.pem=pem:BBBB /conf=good /le/ /le/archive/ /le/archive/1.pem=pem:AAAA /le/archive/2.pem=pem:BBBB /le/live/ " +
		"/le/live/cert.pem>../archive/2.pem /le/new/ /le/new/chain>/le/live/cert.pem /le/other>/conf")
	if !reflect.DeepEqual(old.Files, want) {
		t.Errorf("the files are %q", old.Names())
	}
}

func TestAChangeThatRestoresTheBaseDoesNotYield(t *testing.T) {
	release := specWithFiles()
	release.ScaleTo(1)
	edited := release.Edited([32]byte{2}, true)

	unchanged := new(*edited)
	unchanged.ScaleTo(1)
	if !reflect.DeepEqual(unchanged, edited) {
		t.Errorf("scaling to the same number has changed the spec: %+v", unchanged.Edit)
	}

	scaled := new(*edited)
	scaled.ScaleTo(2)
	for name, spec := range map[string]*Spec{"scaled": scaled, "stopped": Stopped(edited)} {
		spec.ScaleTo(1)
		if spec.Yields() || !spec.HasEdit() {
			t.Errorf("%s and back: yields is %t, with the edit %+v", name, spec.Yields(), spec.Edit)
		}
	}
}
