package workload

import (
	"encoding/binary"
	"net/netip"
)

// recordCodec encodes and decodes one record type. Decoders need not check ranges or repetition, because Decode
// rejects any input that does not encode back to the same bytes.
type recordCodec struct {
	kind   byte
	encode func(w *tlvWriter, kind byte, s *Spec)
	decode func(r *reader, s *Spec)
}

// recordCodecs lists the critical records from type 0x89 on, in ascending order. Numbers are uvarints.
var recordCodecs = []recordCodec{
	{0x89, encodeFamilies, decodeFamilies},
	{0x8c, encodeVolumeOrigins, decodeVolumeOrigin},
	flagRecord(0x8d, func(s *Spec) *bool { return &s.HasImplicitVolumes }),
	numberRecord(0x90, func(s *Spec) *uint32 { return &s.Container.ShmMiB }),
	textRecord(0x91, func(s *Spec) *string { return &s.Container.WorkDir }),
	textRecord(0x92, func(s *Spec) *string { return &s.Container.Hostname }),
	flagRecord(0x93, func(s *Spec) *bool { return &s.Container.Init }),
	listRecord(0x94, func(s *Spec) *[]string { return &s.Container.Sysctls }),
	listRecord(0x95, func(s *Spec) *[]string { return &s.Container.CapAdd }),
	listRecord(0x96, func(s *Spec) *[]string { return &s.Container.CapDrop }),
	numberRecord(0x97, func(s *Spec) *uint8 { return &s.StopSignal }),
	numberRecord(0x98, func(s *Spec) *uint32 { return &s.Health.StartPeriodMillisecond }),
	flagRecord(0x99, func(s *Spec) *bool { return &s.Job }),
	textRecord(0x9a, func(s *Spec) *string { return &s.Schedule }),
	flagRecord(0x9b, func(s *Spec) *bool { return &s.EveryCell }),
	// tmpfs: MiB, mode, path
	{0x9c, func(w *tlvWriter, kind byte, s *Spec) {
		for _, t := range s.Container.Tmpfs {
			w.put(kind, append(numbers(t.SizeMiB, uint32(t.Mode)), t.Path...))
		}
	}, func(r *reader, s *Spec) {
		t := Tmpfs{SizeMiB: uint32(r.uvarint()), Mode: uint16(r.uvarint()), Path: r.remainder()}
		s.Container.Tmpfs = append(s.Container.Tmpfs, t)
	}},
	// ulimit: soft, hard, name
	{0x9d, func(w *tlvWriter, kind byte, s *Spec) {
		for _, u := range s.Container.Ulimits {
			w.put(kind, append(numbers(u.Soft, u.Hard), u.Name...))
		}
	}, func(r *reader, s *Spec) {
		u := Ulimit{Soft: r.uvarint(), Hard: r.uvarint(), Name: r.remainder()}
		s.Container.Ulimits = append(s.Container.Ulimits, u)
	}},
	{0x9e, encodeDependencies, decodeDependency},
	// host address of a port: index, 4 or 16 bytes
	{0x9f, func(w *tlvWriter, kind byte, s *Spec) {
		for i, p := range s.Ports {
			if p.Address.IsValid() {
				w.put(kind, append([]byte{byte(i)}, p.Address.AsSlice()...))
			} else if p.Wildcard && p.Host != 0 {
				w.put(kind, []byte{byte(i), 0, 0, 0, 0})
			}
		}
	}, func(r *reader, s *Spec) {
		if i := int(r.byte()); i < len(s.Ports) {
			address, _ := netip.AddrFromSlice([]byte(r.remainder()))
			s.Ports[i].Wildcard = address.IsUnspecified()
			if !address.IsUnspecified() {
				s.Ports[i].Address = address
			}
		}
	}},
	textRecord(0xa0, func(s *Spec) *string { return &s.Group }),
	{0xa1, encodeVolumeOptions, decodeVolumeOptions},
	numberRecord(0xa3, func(s *Spec) *uint32 { return &s.FailoverAfterSeconds }),
	numberRecord(0xa4, func(s *Spec) *uint32 { return &s.MaxLossSeconds }),
	textRecord(0xa6, func(s *Spec) *string { return &s.Client }),
	{0xa7, encodeHostMounts, decodeHostMount},
	{0xa8, encodeSubpaths, decodeSubpath},
	listRecord(0xa9, func(s *Spec) *[]string { return &s.Container.Dropped }),
	{0xac, encodeDevices, decodeDevice},
	numberRecord(0xb0, func(s *Spec) *uint32 { return &s.Run }),
	numberRecord(0xb1, func(s *Spec) *uint16 { return &s.RestartLimit }),
	flagRecord(0xb2, func(s *Spec) *bool { return &s.DiscardsOutput }),
	flagRecord(0xb3, func(s *Spec) *bool { return &s.Direct }),
	{0xb4, encodeJournal, decodeJournal},
	{0xb6, encodeSpellings, decodeSpelling},
	textRecord(0xb8, func(s *Spec) *string { return &s.Project }),
	numberRecord(0xb9, func(s *Spec) *uint8 { return &s.Generation }),
	// read-only volume: index
	{0xba, func(w *tlvWriter, kind byte, s *Spec) {
		for i, v := range s.Volumes {
			w.putIf(v.ReadOnly, kind, byte(i))
		}
	}, func(r *reader, s *Spec) {
		if i := int(r.byte()); i < len(s.Volumes) {
			s.Volumes[i].ReadOnly = true
		}
	}},
	listRecord(0xbb, func(s *Spec) *[]string { return &s.Avoid }),
	numberRecord(0xc6, func(s *Spec) *uint16 { return &s.StoppedReplicas }),
	flagRecord(0xc7, func(s *Spec) *bool { return &s.StoppedEveryCell }),
	{0xc8, encodeIngress, decodeIngress},
	// VIP in front of the edges: index
	{0xc9, func(w *tlvWriter, kind byte, s *Spec) {
		for i, v := range s.VIPs {
			w.putIf(v.Edges, kind, byte(i))
		}
	}, func(r *reader, s *Spec) {
		if i := int(r.byte()); i < len(s.VIPs) {
			s.VIPs[i].Edges = true
		}
	}},
	flagRecord(0xca, func(s *Spec) *bool { return &s.DockerCompatible }),
	numberRecord(0xcb, func(s *Spec) *uint16 { return &s.Incarnation }),
	listRecord(0xcc, func(s *Spec) *[]string { return &s.ImageVolumes }),
	numberRecord(0xcd, func(s *Spec) *uint32 { return &s.Reserve.CPUMillicores }),
	numberRecord(0xce, func(s *Spec) *uint32 { return &s.Reserve.MemoryMiB }),
	listRecord(0xcf, func(s *Spec) *[]string { return &s.Container.Groups }),
	textRecord(0xd0, func(s *Spec) *string { return &s.Container.DomainName }),
	listRecord(0xd1, func(s *Spec) *[]string { return &s.Container.DNSOptions }),
	{0xd2, encodeTmpfsOptions, decodeTmpfsOptions},
	{0xd3, encodeNoCopy, decodeNoCopy},
	// last cells: one ID for each replica
	{0xd4, func(w *tlvWriter, kind byte, s *Spec) {
		w.putIf(len(s.LastCells) > 0, kind, numbers(s.LastCells...)...)
	}, func(r *reader, s *Spec) {
		for len(r.rest) > 0 {
			s.LastCells = append(s.LastCells, r.uvarint())
		}
	}},
	listRecord(0xd7, func(s *Spec) *[]string { return &s.Container.UnsetVariables }),
	numberRecord(0xd8, func(s *Spec) *uint8 { return (*uint8)(&s.Replication) }),
	numberRecord(0xdb, func(s *Spec) *uint64 { return &s.RestoreID }),
	{0xdc, encodeRestore, decodeRestore},
	numberRecord(0xe0, func(s *Spec) *uint8 { return (*uint8)(&s.NetworkMode) }),
	textRecord(0xe1, func(s *Spec) *string { return &s.HostNetwork }),
	{0xe2, encodePortRanges, decodePortRange},
	{0xe3, encodeAwaitedData, decodeAwaitedData},
	{0xe4, encodeFileVolumes, decodeFileVolume},
	listRecord(0xe8, func(s *Spec) *[]string { return &s.Container.DNS }),
	listRecord(0xe9, func(s *Spec) *[]string { return &s.Container.DNSSearch }),
	listRecord(0xea, func(s *Spec) *[]string { return &s.Container.ExtraHosts }),
	flagRecord(0xed, func(s *Spec) *bool { return &s.Update.SkipsPorts }),
	{0xee, encodeHolds, decodeHold},
	flagRecord(0xef, func(s *Spec) *bool { return &s.IsRehearsal }),
	numberRecord(0xf0, func(s *Spec) *uint32 { return &s.TimeoutSeconds }),
	textRecord(0xf1, func(s *Spec) *string { return &s.TimeZone }),
	{0xf2, encodeRouteRules, decodeRouteRule},
	{0xf3, encodeHostModes, decodeHostMode},
	{0xf4, encodeAutoPorts, decodeAutoPort},
	flagRecord(0xf5, func(s *Spec) *bool { return &s.ProxyProtocol }),
	flagRecord(0xf6, func(s *Spec) *bool { return &s.Update.StopFirst }),
	{0xf7, encodeOutdatedWrites, decodeOutdatedWrite},
	numberRecord(0xf8, func(s *Spec) *uint8 { return &s.Recreation }),
	textRecord(0xf9, func(s *Spec) *string { return &s.FilesOf }),
	textRecord(0xfa, func(s *Spec) *string { return &s.ProjectSpelling }),
	flagRecord(0xfb, func(s *Spec) *bool { return &s.Down }),
	numberRecord(0xfc, func(s *Spec) *uint16 { return (*uint16)(&s.Grace) }),
	flagRecord(0xfd, func(s *Spec) *bool { return &s.Paused }),
}

func codecOf(kind byte) *recordCodec {
	for i := range recordCodecs {
		if recordCodecs[i].kind == kind {
			return &recordCodecs[i]
		}
	}
	return nil
}

func numbers[N uint8 | uint16 | uint32 | uint64](values ...N) (encoded []byte) {
	for _, n := range values {
		encoded = binary.AppendUvarint(encoded, uint64(n))
	}
	return encoded
}

func numberRecord[N uint8 | uint16 | uint32 | uint64](kind byte, field func(*Spec) *N) recordCodec {
	return recordCodec{kind,
		func(w *tlvWriter, kind byte, s *Spec) { w.putIf(*field(s) != 0, kind, numbers(*field(s))...) },
		func(r *reader, s *Spec) { *field(s) = N(r.uvarint()) }}
}

func textRecord(kind byte, field func(*Spec) *string) recordCodec {
	return recordCodec{kind,
		func(w *tlvWriter, kind byte, s *Spec) { w.putIf(*field(s) != "", kind, []byte(*field(s))...) },
		func(r *reader, s *Spec) { *field(s) = r.remainder() }}
}

func flagRecord(kind byte, field func(*Spec) *bool) recordCodec {
	return recordCodec{kind,
		func(w *tlvWriter, kind byte, s *Spec) { w.putIf(*field(s), kind) },
		func(r *reader, s *Spec) { *field(s) = true }}
}

func listRecord(kind byte, field func(*Spec) *[]string) recordCodec {
	return recordCodec{kind,
		func(w *tlvWriter, kind byte, s *Spec) { w.putEach(kind, *field(s)) },
		func(r *reader, s *Spec) { *field(s) = append(*field(s), r.remainder()) }}
}
