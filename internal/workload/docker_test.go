package workload

import (
	"crypto/sha256"
	"fmt"
	"reflect"
	"testing"
)

func withManyNames() *Spec {
	const project = "mailserver-production"
	s := &Spec{Runtime: RuntimeOCI, Image: "ghcr.io/example/dovecot:2.34", Project: project, Stateful: true, Replicas: 1}
	s.DockerCompatible = true
	for i := range VolumesMax / 2 {
		name := fmt.Sprintf("%s-%.6x", project, sha256.Sum256([]byte{byte(i)}))
		s.Volumes = append(s.Volumes, Volume{Name: name, MountPath: "/var/lib/" + name})
		s.DependsOn = append(s.DependsOn, Dependency{Name: name})
		s.Networks = append(s.Networks, name)
		s.Aliases = append(s.Aliases, Alias{Name: name})
		s.Ports = append(s.Ports, Port{Host: uint16(8000 + 2*i), Container: uint16(1 + i)})
	}

	return s
}

func TestManyNamesFitARegister(t *testing.T) {
	s := withManyNames()
	s.Container.DNS = []string{"192.0.2.53"}
	s.Container.Devices = []Device{{"/dev/dri", "/dev/gpu", false}}
	s.ImageDigest = sha256.Sum256([]byte("image"))
	s.EnvironmentDigest = sha256.Sum256([]byte("environment"))

	head, launch := Split(s)
	encoded := mustEncode(t, head)
	if len(encoded) > RegisterSizeMax {
		t.Fatalf("the head has %d bytes", len(encoded))
	}

	decoded, err := Decode(encoded)
	if err != nil || len(decoded.Container.DNS) != 1 || len(decoded.Container.Devices) != 1 {
		t.Fatalf("got %+v, %v", decoded, err)
	}
	if joined, err := Join(decoded, launch); err != nil || !reflect.DeepEqual(joined, s) {
		t.Errorf("got %+v, %v", joined, err)
	}
}

func TestDockerKeysRoundTrip(t *testing.T) {
	blocks, err := Parse("f", []byte(`stateful a { image a; docker_compatible true; image_volumes /v /w; cpu 2; mem 1gb
		reserve_mem 64mb; group_add mail 7; domainname example.org; dns_options ndots:2
		tmpfs /t uid=1 gid=2 exec=false; volume data /v copy=false; volume data /again }`))
	if err != nil {
		t.Fatal(err)
	}

	s, err := Decode(mustEncode(t, blocks[0].Spec))
	if err != nil {
		t.Fatal(err)
	}
	if again, err := Parse("f", []byte(Format("stateful.a", s))); err != nil || !reflect.DeepEqual(again[0].Spec, blocks[0].Spec) {
		t.Errorf("got %s, %v", Format("stateful.a", s), err)
	}
	if s.Reserved() != (Reservation{MemoryMiB: 64}) || !reflect.DeepEqual(s.AnonymousVolumes(), []string{"/w"}) {
		t.Errorf("it reserves %v and has the anonymous volumes %v", s.Reserved(), s.AnonymousVolumes())
	}
}

func TestLaunchSettingsCannotAddADevice(t *testing.T) {
	launch := appendSpec(nil, &Spec{Container: Container{Devices: []Device{{Path: "/dev/sda"}}}})
	joined, err := Join(&Spec{Runtime: RuntimeOCI, Image: "a"}, launch)
	if err == nil && len(joined.Container.Devices) > 0 {
		t.Errorf("got %v", joined.Container.Devices)
	}
}
