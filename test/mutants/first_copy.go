package main

var (
	changingSource = suite{"cli/volumes", "TestVolumeAlwaysEqualsItsSource"}
	entryVersions  = suite{"cli/filetree", "Version"}
	hostilePasses  = suite{"volumed/archive", "TestPass"}
)

const (
	passMerge   = "cli/volumes/pass_merge.go"
	stagePass   = "volumed/filesnapshot/stage_pass.go"
	stageFile   = "volumed/filesnapshot/stage_file.go"
	versionFile = "cli/filetree/version_linux.go"
)

// firstCopyMutants each break one rule by which a volume equals the directory that has filled it.
var firstCopyMutants = []mutant{
	// Versions.
	{
		name:  "copy-source-is-not-synced",
		file:  versionFile,
		edits: []edit{{"d.onVersioned(e, unix.Syncfs)", "d.HasVersions()"}},
		suite: changingSource,
	},
	{
		name:  "copy-version-lacks-the-change-time",
		file:  versionFile,
		edits: []edit{{", stat.Ctim.Nano()}", "}"}},
		suite: changingSource,
	},
	{
		name:  "copy-version-needs-no-rest",
		file:  versionFile,
		edits: []edit{{" || !ChangeTime(e.Info).Before(settled)", ""}},
		suite: entryVersions,
	},
	{
		name:  "copy-version-outlasts-a-reboot",
		file:  versionFile,
		edits: []edit{{"append(make([]byte, 0, 128), boot...)", "make([]byte, 0, 128)"}},
		suite: entryVersions,
	},
	{
		name:  "copy-unknown-versions-are-equal",
		file:  passMerge,
		edits: []edit{{"version != (filetree.Version{}) && ", ""}},
		suite: changingSource,
	},
	{
		name:  "copy-keeps-what-the-walk-lacks",
		file:  stagePass,
		edits: []edit{{"err = p.delete(changes.Data)", ""}},
		suite: changingSource,
	},

	// Hashes and the index.
	{
		name:  "copy-written-block-gets-no-hash",
		file:  stageFile,
		edits: []edit{{"return p.next.addHash(offset, sha256.Sum256(data))", "return nil"}},
		suite: changingSource,
	},
	{
		name:  "copy-cut-block-keeps-its-hash",
		file:  stageFile,
		edits: []edit{{"clear(hash[:])", ""}},
		suite: suite{"cli/volumes", "TestPassAfterAnInterruptedTruncation"},
	},
	{
		name:  "copy-interrupted-file-keeps-its-version",
		file:  stagePass,
		edits: []edit{{"isInterrupted && p.file != nil", "false"}},
		suite: changingSource,
	},
	{
		name:  "copy-index-stays-during-a-pass",
		file:  "volumed/filesnapshot/stage.go",
		edits: []edit{{"removeAt(s.directory, name)", "removeAt(s.directory, stageNewIndex)"}},
		suite: changingSource,
	},
	{
		name:  "copy-index-is-not-removed-durably",
		file:  "volumed/filesnapshot/stage.go",
		edits: []edit{{"return s.directory.Sync()", "return nil"}},
		suite: suite{"cli/volumes", "TestPassAfterAPowerCut"},
	},
	{
		name:  "copy-index-comes-before-the-sync",
		file:  stagePass,
		edits: []edit{{"err := disk.SyncFS(p.path)", "err := p.next.file.Sync()"}},
		suite: changingSource,
	},

	// Zeros and metadata.
	{
		name:  "copy-zeros-are-no-difference",
		file:  passMerge,
		edits: []edit{{"return p.zeroBefore(offset + 1)", "if p.index.Kind == passes.Hash && p.index.Number == offset { p.index.Next() }\nreturn nil"}},
		suite: changingSource,
	},
	{
		name:  "copy-hole-is-no-difference",
		file:  passMerge,
		edits: []edit{{"if err := p.zeroBefore(start); err != nil {", "for p.index.Kind == passes.Hash && p.index.Number < start { p.index.Next() }\nif err := error(nil); err != nil {"}},
		suite: changingSource,
	},
	{
		name:  "copy-file-never-shrinks",
		file:  stageFile,
		edits: []edit{{"err != nil || f.length <= size", "true"}},
		suite: changingSource,
	},
	{
		name:  "copy-old-attributes-stay",
		file:  stagePass,
		edits: []edit{{"if !allowedXattr(name) {", "if true {"}},
		suite: changingSource,
	},
	{
		name: "copy-unchanged-directory-gets-a-new-time",
		file: stagePass,
		edits: []edit{
			{"if d.file != nil {\n\t\t\tparent", "if d.file != nil && d.size == 0 {\n\t\t\tparent"},
			{"\t\t_, err = p.open(len(p.directories))\n", "p.ancestry, p.directories[len(p.directories)-1].size = 0, 0\n_, err = p.open(len(p.directories))\n"},
		},
		suite: changingSource,
	},

	// Links.
	{
		name:  "copy-patches-a-file-with-several-names",
		file:  stageFile,
		edits: []edit{{"stat.Nlink > 1", "false"}},
		suite: suite{"cli/volumes", "TestPassNeverPatches"},
	},
	{
		name:  "copy-later-name-keeps-a-replaced-file",
		file:  stagePass,
		edits: []edit{{"present.Ino == first.Ino", "present.Mode != 0 && first.Mode != 0"}},
		suite: changingSource,
	},
	{
		name:  "copy-later-name-has-a-version",
		file:  passMerge,
		edits: []edit{{"version = filetree.Version{}", ""}},
		suite: suite{"cli/volumes", "TestPassKeepsHardLinks"},
	},
	{
		name:  "copy-stage-may-be-a-link",
		file:  "volumed/filesnapshot/stage.go",
		edits: []edit{{"openAt(s.directory, stageTree, unix.O_DIRECTORY)", "os.Open(s.Tree())"}},
		suite: hostilePasses,
	},

	// The second walk.
	{
		name:  "copy-has-no-second-walk",
		file:  passMerge,
		edits: []edit{{"err == nil && !bytes.Equal(now.Sum(nil), seen.Sum(nil))", "false && bytes.Equal(nil, nil)"}},
		suite: changingSource,
	},
	{
		name:  "copy-second-walk-trusts-the-modification-time",
		file:  passMerge,
		edits: []edit{{", filetree.ChangeTime(e.Info).UnixNano()}", "}"}},
		suite: changingSource,
	},
}

func init() { mutants = append(mutants, firstCopyMutants...) }
