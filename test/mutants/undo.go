package main

var (
	undoPrefixes = suite{"volumed/blockd/undo", "TestEveryPrefixIsValid$"}
	undoRescues  = suite{"volumed/blockd/undo", "TestOnlySnapshotsFromAfterARescueAreTrusted"}
	undoDamage   = suite{"volumed/blockd/undo", "TestDamageNeverYieldsWrongDataOrFailsAWrite"}
)

// undoMutants each break one rule of docs/design/undo-log.md.
var undoMutants = []mutant{
	{
		name:  "undo-import-outlives-its-mount",
		file:  "volumed/blockd/restore.go",
		edits: []edit{{"intent.Mount != h.mount.id()", "false"}},
		suite: suite{"volumed/blockd", "TestAnImportLastsOnlyIfItsMountCommitsIt"},
	},
	{
		name:  "undo-import-is-undone-beneath-its-mount",
		file:  "volumed/blockd/restore.go",
		edits: []edit{{"intent.Mount != h.mount.id()", "true"}},
		suite: suite{"volumed/blockd", "TestAnImportLastsOnlyIfItsMountCommitsIt"},
	},
	{
		name:  "undo-rollback-beneath-a-file-system",
		file:  "volumed/blockd/restore.go",
		edits: []edit{{"case report.Detached:", "case true:"}},
		suite: suite{"volumed/blockd", "TestNoDataIsReplacedBeneathAFileSystem"},
	},
	{
		name:  "undo-local-read-ignores-changes",
		file:  "volumed/blockd/local_device.go",
		edits: []edit{{"version != d.version && !d.mayChange", "version != d.version && false"}},
		suite: suite{"volumed/blockd", "TestALocalReadNoticesThatTheVolumeHasChanged"},
	},
	{
		name:  "undo-open-keeps-the-epoch",
		file:  "volumed/blockd/undo/open.go",
		edits: []edit{{"\tnext.Epoch++\n", ""}},
		suite: undoPrefixes,
	},
	{
		name:  "undo-only-the-newest-snapshot-pins",
		file:  "volumed/blockd/undo/snapshot.go",
		edits: []edit{{"usedByAny(next.Snapshots)", "usedByAny(next.Snapshots[max(0, len(next.Snapshots)-1):])"}},
		suite: undoPrefixes,
	},
	{
		name:  "undo-snapshot-is-announced-unflushed",
		file:  "volumed/blockd/undo/snapshot.go",
		edits: []edit{{"return l.device.Flush()", "return nil"}},
		suite: undoPrefixes,
	},
	{
		name:  "undo-slot-keeps-an-old-bitmap",
		file:  "volumed/blockd/undo/snapshot.go",
		edits: []edit{{"l.zero(slot)", "error(nil)"}},
		suite: undoPrefixes,
	},
	{
		name:  "undo-unused-extent-shows-old-data",
		file:  "volumed/blockd/undo/data.go",
		edits: []edit{{"if !isUsed {", "if !isUsed && false {"}},
		suite: undoPrefixes,
	},
	{
		name:  "undo-reused-extent-is-saved-in-part",
		file:  "volumed/blockd/undo/data.go",
		edits: []edit{{"part = l.layout.extent(extent)", ""}},
		suite: undoPrefixes,
	},
	{
		name:  "undo-reused-extent-is-not-zeroed",
		file:  "volumed/blockd/undo/data.go",
		edits: []edit{{"l.zero(l.layout.extent(extent))", "error(nil)"}},
		suite: undoPrefixes,
	},
	{
		name:  "undo-discard-frees-a-pinned-extent",
		file:  "volumed/blockd/undo/data.go",
		edits: []edit{{" && !l.pinned.has(extent)", ""}},
		suite: undoPrefixes,
	},
	{
		name:  "undo-partial-discard-is-ignored",
		file:  "volumed/blockd/undo/data.go",
		edits: []edit{{"int64(len(old)) == blocks", "blocks > 0"}},
		suite: undoPrefixes,
	},
	{
		name:  "undo-header-precedes-content",
		file:  "volumed/blockd/undo/packs.go",
		edits: []edit{{"\tif err := l.write(content,", "l.write(next.encode(), l.layout.header(p.number).Offset)\nif err := l.write(content,"}},
		suite: undoPrefixes,
	},
	{
		name:  "undo-pack-is-freed-before-its-header",
		file:  "volumed/blockd/undo/packs.go",
		edits: []edit{{"l.layout.header(pack), l.layout.pack(pack)", "l.layout.pack(pack), l.layout.header(pack)"}},
		suite: suite{"volumed/blockd/undo", "TestAnUnallocatedPackHasNoHeader"},
	},
	{
		name:  "undo-old-content-outlives-its-epoch",
		file:  "volumed/blockd/undo/save.go",
		edits: []edit{{"clear(fetched)", ""}},
		suite: undoPrefixes,
	},
	{
		name:  "undo-snapshot-falls-between-save-and-write",
		file:  "volumed/blockd/undo/data.go",
		edits: []edit{{"return l.write(p, offset)", "l.changing.Unlock()\nl.changing.Lock()\nreturn l.write(p, offset)"}},
		suite: undoPrefixes,
	},
	{
		name:  "undo-reader-does-not-look-again",
		file:  "volumed/blockd/undo/reader.go",
		edits: []edit{{"err == nil && indexNow == x && slices.Equal(sources, sourcesNow)", "err == nil && indexNow == x && sourcesNow != nil"}},
		suite: undoPrefixes,
	},
	{
		name:  "undo-reader-follows-a-freed-pack",
		file:  "volumed/blockd/undo/packs.go",
		edits: []edit{{"x.freed.add(pack)", "_ = x"}},
		suite: undoPrefixes,
	},
	{
		name:  "undo-latest-record-wins",
		file:  "volumed/blockd/undo/index.go",
		edits: []edit{{"*earliest == noLocation", "true"}},
		suite: undoPrefixes,
	},
	{
		name:  "undo-index-misses-concurrent-saves",
		file:  "volumed/blockd/undo/index.go",
		edits: []edit{{"l.noteSaved(x, b.block, b.at)", "_ = b"}},
		suite: undoPrefixes,
	},
	{
		name:  "undo-difference-ignores-the-bitmaps",
		file:  "volumed/blockd/undo/reader.go",
		edits: []edit{{"a.used.has(extent) != b.used.has(extent)", "false"}},
		suite: undoPrefixes,
	},
	{
		name:  "undo-collector-takes-the-open-epoch",
		file:  "volumed/blockd/undo/collect.go",
		edits: []edit{{"return c.began.Epoch", "return c.began.Epoch + 1"}},
		suite: suite{"volumed/blockd/undo", "TestTheCollectorLosesNoRecordThatArrivesMeanwhile"},
	},
	{
		name:  "undo-moved-record-gets-a-late-epoch",
		file:  "volumed/blockd/undo/collect.go",
		edits: []edit{{"openPack{epoch: s.start}", "openPack{epoch: s.end - 1}"}},
		suite: undoPrefixes,
	},
	{
		name:  "undo-collector-forgets-older-snapshots",
		file:  "volumed/blockd/undo/collect.go",
		edits: []edit{{"union(needed, e.used)", "e.used"}},
		suite: undoPrefixes,
	},
	{
		name:  "undo-collector-leaks-discarded-data",
		file:  "volumed/blockd/undo/collect.go",
		edits: []edit{{"c.freeData, ", ""}},
		suite: undoPrefixes,
	},
	{
		name:  "undo-collector-copies-damage",
		file:  "volumed/blockd/undo/collect.go",
		edits: []edit{{"if damage.touches(place.Offset, place.Length)", "if damage != nil && false"}},
		suite: suite{"volumed/blockd/undo", "TestTheCollector"},
	},
	{
		name:  "undo-rollback-stores-no-intent",
		file:  "volumed/blockd/undo/format.go",
		edits: []edit{{"Intent  `json:\",omitzero\"`", "Intent `json:\"-\"`"}},
		suite: undoPrefixes,
	},
	{
		name:  "undo-rollback-saves-nothing",
		file:  "volumed/blockd/undo/rollback.go",
		edits: []edit{{"if hasLaterSnapshots {", "if hasLaterSnapshots && false {"}},
		suite: undoPrefixes,
	},
	{
		name:  "undo-rollback-keeps-the-bitmap",
		file:  "volumed/blockd/undo/rollback.go",
		edits: []edit{{"content != l.used.page(number)", "false"}},
		suite: undoPrefixes,
	},
	{
		name:  "undo-rollback-without-undo-needs-space",
		file:  "volumed/blockd/undo/rollback.go",
		edits: []edit{{"[:next.position(intent.Target)+1]", "[:]"}},
		suite: suite{"volumed/blockd/undo", "TestAFullDiskCanBeLeftWithoutAnySpace"},
	},
	{
		name:  "undo-refused-save-counts",
		file:  "volumed/blockd/undo/save.go",
		edits: []edit{{"\treturn l.appendRecords(", "for _, b := range blocks { l.saved.add(b.block) }\nreturn l.appendRecords("}},
		suite: suite{"volumed/blockd/undo", "TestEveryPrefixIsValidOnAFullDisk"},
	},
	{
		name:  "undo-rescue-trusts-snapshots",
		file:  "volumed/blockd/undo/open.go",
		edits: []edit{{"next.distrust(next.Epoch)", ""}},
		suite: undoRescues,
	},
	{
		name:  "undo-rescue-trusts-the-bitmap",
		file:  "volumed/blockd/undo/open.go",
		edits: []edit{{"l.loadUsed(isConsistent)", "l.loadUsed(true)"}},
		suite: undoRescues,
	},
	{
		name:  "undo-rescue-trusts-the-epoch",
		file:  "volumed/blockd/undo/open.go",
		edits: []edit{{"max(next.Epoch, newest, 1)", "max(next.Epoch, min(newest, 1), 1)"}},
		suite: suite{"volumed/blockd/undo", "TestARescue"},
	},
	{
		name:  "undo-rescue-keeps-a-header-without-its-pack",
		file:  "volumed/blockd/undo/open.go",
		edits: []edit{{"!l.unscanned.has(pack)", "false"}},
		suite: suite{"volumed/blockd/undo", "TestARescue"},
	},
	{
		name:  "undo-rescue-keeps-the-intent",
		file:  "volumed/blockd/undo/open.go",
		edits: []edit{{"next.Intent = Intent{}", ""}},
		suite: suite{"volumed/blockd/undo", "TestARescue"},
	},
	{
		name:  "undo-lost-block-is-saved-as-intact",
		file:  "volumed/blockd/undo/save.go",
		edits: []edit{{"record{block, isLost}", "record{block, isLost && false}"}},
		suite: undoDamage,
	},
	{
		name:  "undo-lost-header-is-overlooked",
		file:  "volumed/blockd/undo/packs.go",
		edits: []edit{{"next.distrust(bound)", ""}},
		suite: undoDamage,
	},
	{
		name:  "undo-lost-bitmap-is-overlooked",
		file:  "volumed/blockd/undo/open.go",
		edits: []edit{{"len(stored.damage) > 0", "false"}},
		suite: suite{"volumed/blockd/undo", "TestASnapshotIsUntrustedUntilItsBitmapIsRepaired"},
	},
	{
		name:  "undo-replica-hides-its-rescue",
		file:  "volumed/blockd/replica/rescue.go",
		edits: []edit{{"s.State.Rescued = generation", ""}},
		suite: suite{"volumed/blockd/replica", "TestSnapshotsSurviveWhatFlushesSurvive"},
	},
	{
		name:  "undo-abandoned-save-blocks-the-volume",
		file:  "volumed/blockd/history.go",
		edits: []edit{{"v.space.Withdraw()", ""}},
		suite: suite{"volumed/blockd", "TestSnapshotsGiveWayToWrites"},
	},
	{
		name:  "undo-view-shows-discarded-data",
		file:  "volumed/blockd/view.go",
		edits: []edit{{"m.view.Mask(isUsed)", ""}},
		suite: suite{"volumed/blockd", "TestViewsAndExportsHideWhatOnlySnapshotsKeep"},
	},
}

func init() { mutants = append(mutants, undoMutants...) }
