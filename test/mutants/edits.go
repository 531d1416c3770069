package main

// editMutants each let an edit of files harm a service, or leave a container with old files.
var editMutants = []mutant{
	// An edit restarts something, or hides another change.
	{
		name:  "edit-replaces-the-instance",
		file:  "internal/workload/digest.go",
		edits: []edit{{"\tinstance.dropEdit()\n", ""}},
		suite: suite{"internal/workload", "TestEditKeepsTheInstance"},
	},
	{
		name:  "edit-hides-new-secrets",
		file:  "internal/workload/edit.go",
		edits: []edit{{" && s.Edit.Files == s.EnvironmentDigest", ""}},
		suite: suite{"internal/workload", "TestNewSecretsEndAnEdit"},
	},
	{
		name:  "edit-makes-later-writes-yield",
		file:  "internal/workload/edit.go",
		edits: []edit{{" && s.Edit.Base == s.Unedited().Digest()", ""}},
		suite: suite{"internal/workload", "TestEditsLoseTheirRaces"},
	},
	{
		name:  "edit-rollback-returns-to-an-old-certificate",
		file:  "internal/workload/secrets.go",
		edits: []edit{{"append(rotated, e.keepCertificates(present)...)", "rotated"}},
		suite: suite{"internal/workload", "TestRollbackKeepsCertificates"},
	},
	{
		name:  "edit-always-yields",
		file:  "meshd/workloads/edit_sender.go",
		edits: []edit{{"view.defined <= e.agreement.until", "true"}},
		suite: suite{"test/sim", "TestEditHidesNoConflictOfDeploys"},
	},
	{
		name:  "edit-never-yields",
		file:  "meshd/workloads/edit_sender.go",
		edits: []edit{{"view.defined <= e.agreement.until", "false"}},
		suite: suite{"test/sim", "TestEditLosesToADeployAcrossAPartition"},
	},
	{
		name:  "edit-outlasts-a-deletion",
		file:  "meshd/workloads/views.go",
		edits: []edit{{"!controller.IsDeleted(register)", "!register.Absent()"}},
		suite: suite{"test/sim", "TestEditLosesToADeletion"},
	},
	{
		name:  "edit-changes-variables-in-the-store",
		file:  "meshd/workloads/edits.go",
		edits: []edit{{"edited.CheckEdit(release); err != nil", "edited.CheckEdit(release); false"}},
		suite: suite{"test/sim", "TestEditOfVariablesIsRefused"},
	},

	// Files or a revision are lost while they are needed.
	{
		name:  "edit-loses-the-files-of-its-release",
		file:  "internal/workload/edit.go",
		edits: []edit{{"{s.EnvironmentDigest, s.Edit.Release}", "{s.EnvironmentDigest}"}},
		suite: suite{"internal/workload", "TestEditKeepsTheInstance"},
	},
	{
		name:  "edit-loses-the-files-of-a-container",
		file:  "meshd/workloads/reconcile.go",
		edits: []edit{{"\trc.secrets.keepEdits(view)\n", ""}},
		suite: suite{"test/sim", "TestFilesOfAContainerAreKept"},
	},
	{
		name:  "edit-loses-the-signed-rollback",
		file:  "meshd/workloads/revisions.go",
		edits: []edit{{"schema.RolloutSuperseded), before)", "schema.RolloutSuperseded), nil)"}},
		suite: suite{"test/sim", "TestAutomaticRollbackReturnsToTheEdit"},
	},
	{
		name:  "edit-takes-the-whole-quota",
		file:  "meshd/workloads/blobs/quota.go",
		edits: []edit{{"quota -= quota / 4", ""}},
		suite: suite{"test/sim", "TestLargeEditsLeaveRoomForSmallOnes"},
	},
	{
		name:  "edit-is-forgotten-by-a-restore",
		file:  "cli/restore/plan.go",
		edits: []edit{{"d.Spec.MayHaveEdit()", "d.Spec.HasEdit()"}},
		suite: suite{"cli/workloads/commandtest", "TestUpKeepsAnEditThatABackupHasRestored"},
	},

	// A container gets files that it must not get, or gets them in the wrong way.
	{
		name:  "edit-changes-variables-of-a-container",
		file:  "runnerd/edits.go",
		edits: []edit{{"edited.supplied.CheckEdit(i.supplied)", "nil"}},
		suite: suite{"runnerd", "TestCompromisedMeshdEditsOnlyAsSigned"},
	},
	{
		name:  "edit-follows-an-earlier-link",
		file:  "runnerd/sandbox/files_update.go",
		edits: []edit{{"if exists && stat.Mode&unix.S_IFMT != unix.S_IFDIR {", "if exists && stat.Mode&unix.S_IFMT == unix.S_IFREG {"}},
		suite: suite{"runnerd/sandbox", "TestUpdateOfFiles"},
	},
	{
		name:  "edit-renames-links-first",
		file:  "runnerd/sandbox/files_update.go",
		edits: []edit{{"[]uint32{0, unix.S_IFLNK}", "[]uint32{unix.S_IFLNK, 0}"}},
		suite: suite{"runnerd/sandbox", "TestOrderOfAnUpdate"},
	},
	{
		name:  "edit-rewrites-a-running-program",
		file:  "runnerd/sandbox/files_update.go",
		edits: []edit{{" || s.hasProgram(f.name)", ""}},
		suite: suite{"runnerd/sandbox", "TestOnlyAProgramWaitsForTheNextStart"},
	},
}

func init() { mutants = append(mutants, editMutants...) }
