package main

// mutants lists the bugs by area. A good one compiles, looks like a plausible mistake and breaks a promise to users.
// Keep its old text short, and name only the tests that catch it, because each costs a build and a run.
var mutants = []mutant{
	// A live directory shows the wrong files, or leads out of itself.
	{
		name:  "live-directory-keeps-an-earlier-mount",
		file:  "internal/livedir/layers.go",
		edits: []edit{{"top.Device != device || ", ""}},
		suite: suite{"internal/livedir", "TestNextStep"},
	},
	{
		name:  "live-directory-outlasts-its-lease",
		file:  "volumed/mountd/show.go",
		edits: []edit{{"s.isAlone || s.sinceLease < hideAfter", "true"}},
		suite: suite{"volumed/mountd", "TestTheHostSeesOnlyCurrentData"},
	},
	{
		name:  "live-directory-is-open-during-a-restore",
		file:  "meshd/volumes/synchronous/directory.go",
		edits: []edit{{"return g.volumes.Declared(g.name).IsHeld", "return false"}},
		suite: suite{"meshd/volumes/synchronous", "TestARestoreGuards"},
	},

	// A move from Docker loses data, or takes another project's.
	{
		name:  "move-reads-any-volume",
		file:  "cli/docker/move/sources.go",
		edits: []edit{{"hasLabel || isInProject", "hasLabel || isInProject || from.volume != \"\""}},
		suite: suite{"cli/docker/move", "TestRefusals"},
	},
	{
		name:  "move-ignores-a-container-that-has-come-and-gone",
		file:  "cli/docker/move/stop.go",
		edits: []edit{{"len(names) > 0 {\n\t\treturn startedError", "len(names) > 1 {\n\t\treturn startedError"}},
		suite: suite{"cli/workloads/commandtest", "TestFailedMoveRestartsDockerAndKeepsItsHold"},
	},
	{
		name:  "move-copies-again-after-a-partial-release",
		file:  "cli/docker/move/stage.go",
		edits: []edit{{"return isRunnable(spec) && spec.RestoreID >= id", "return spec.RestoreID > id"}},
		suite: suite{"cli/workloads/commandtest", "TestMoveNeverTurnsBackAfterItsFirstRelease"},
	},

	// One project harms another.
	{
		name:  "neighbour-restore-skips-incomplete-backups",
		file:  "cli/restore/backup.go",
		edits: []edit{{"fits := name == \"\" ||", "fits := len(b.Missing) == 0 ||"}},
		suite: suite{"cli/restore", "TestEachProjectComesFromItsNewestIntactBackup"},
	},
	{
		name:  "neighbour-workload-fails-the-whole-backup",
		file:  "addons/backup/source.go",
		edits: []edit{{"completeProject(client, status, definitions)\n", "completeProject(client, status, definitions)\nif p := definitions[0].Problem; p != \"\" { return errors.New(p) }\n"}},
		suite: suite{"addons/backup", "TestAMalformedWorkloadSpoilsOnlyItsOwnProject"},
	},
	{
		name:  "neighbour-last-intact-backup-expires",
		file:  "addons/backup/retention.go",
		edits: []edit{{"lacking[project] = true", "_ = project"}},
		suite: suite{"addons/backup", "TestEachProjectKeepsItsNewestIntactBackup"},
	},
	{
		name:  "neighbour-key-sees-all-digests",
		file:  "cli/client/relay/calls.go",
		edits: []edit{{"return isNamed[i.Digest]", "return true"}},
		suite: suite{"cli/client/relay", "TestDeployKeySeesNoRowOfAnotherProject"},
	},
	{
		name:  "neighbour-key-enters-a-build",
		file:  "cli/filetree/keys.go",
		edits: []edit{{"ParseKey(text) == nil", "text != nil"}},
		suite: suite{"cli/compose", "TestBuildContextHasNoKey"},
	},
	{
		name:  "neighbour-project-names-the-build",
		file:  "cli/compose/build.go",
		edits: []edit{{"add(\"tag\", p.localNameOf(s))", "add(\"tag\", p.imageOf(s))"}},
		suite: suite{"cli/compose", "TestBuildSectionsBecomeArguments"},
	},
	{
		name:  "neighbour-volume-gets-the-checkouts-token",
		file:  "cli/filetree/data.go",
		edits: []edit{{"os.SameFile(e.Info, d.omitted)", "false"}},
		suite: suite{"cli/volumes", "TestDataHasNoCredentialsOfTheCheckout"},
	},
	{
		name:  "neighbour-key-lists-an-originals-history",
		file:  "cli/client/relay/confine.go",
		edits: []edit{{"return c.hasVolume(volume) //", "return c.mayCopy(volume) //"}},
		suite: suite{"cli/client/relay", "TestDeployKeyReadsOnlyTheVolumesThatItMayCopy"},
	},
	{
		name:  "neighbour-key-has-no-limits",
		file:  "internal/trust/store.go",
		edits: []edit{{", o.mayConsume(spec)", ""}},
		suite: suite{"internal/trust", "TestDeployKeyTakesNoMoreThanItsShare"},
	},
	{
		name:  "neighbour-allow-admits-containers",
		file:  "addons/edged/proxy/rules.go",
		edits: []edit{{"containers.Admits(", "clusternet.Containers{}.Admits("}},
		suite: suite{"addons/edged/proxy", "TestAllowAdmitsContainersOnlyByTheirOwnRange"},
	},
	{
		name:  "neighbour-restore-trusts-a-revoked-host",
		file:  "cli/restore/plan.go",
		edits: []edit{{"lines = append(lines, warning)", ""}},
		suite: suite{"cli/restore", "TestRestoreWarnsOfARevokedHost"},
	},

	// Replication of synchronous volumes.
	{
		name: "blockd-cut-off-leader-renews-lease",
		file: "volumed/blockd/replica/election.go",
		edits: []edit{{
			"r.raft.Tick()\n",
			"r.raft.Tick()\nr.lease = r.now() + leaseTime\n",
		}},
		suite: suite{"volumed/blockd/replica", "TestACutOffLeaderLosesItsLease"},
	},
	{
		name:  "blockd-follower-votes-despite-promise",
		file:  "volumed/blockd/replica/replica.go",
		edits: []edit{{"!r.mayVoteFor(m.GetFrom())", "false"}},
		suite: suite{"volumed/blockd/replica", "TestAFollowerKeepsItsPromise"},
	},
	{
		name:  "blockd-restart-forgets-promise",
		file:  "volumed/blockd/replica/replica.go",
		edits: []edit{{"r.promise(raft.None)", ""}},
		suite: suite{"volumed/blockd/replica", "TestAFollowerKeepsItsPromise"},
	},
	{
		name:  "rest-beat-makes-no-promise",
		file:  "volumed/blockd/replica/rest.go",
		edits: []edit{{"r.acceptLeader(b.Leader)", ""}},
		suite: suite{"volumed/blockd/replica", "TestLeasesOfRestingVolumesNeverOverlap"},
	},
	{
		name:  "rest-minority-renews-lease",
		file:  "volumed/blockd/replica/rest.go",
		edits: []edit{{"times[(len(times)-1)/2]", "times[len(times)-1]"}},
		suite: suite{"volumed/blockd/replica", "TestALateAnswerRenewsNoLease"},
	},
	{
		name:  "rest-answer-counts-from-its-arrival",
		file:  "volumed/blockd/replica/rest.go",
		edits: []edit{{"[b.Follower], sent)", "[b.Follower], rest.sent)"}},
		suite: suite{"volumed/blockd/replica", "TestALateAnswerRenewsNoLease"},
	},
	{
		name:  "rest-hides-a-dead-follower",
		file:  "volumed/blockd/replica/rest.go",
		edits: []edit{{"now-m.heard[id] < restTimeout", "true"}},
		suite: suite{"volumed/blockd/replica", "TestRestDelaysNoNewsOfAFailure"},
	},

	// Distance and addresses.
	{
		name:  "distance-does-not-rank-owners",
		file:  "meshd/volumes/synchronous/distance.go",
		edits: []edit{{"distanceClass(g.distances.commitTime(owner))", "0"}},
		suite: suite{"test/sim", "TestOwnersStayBesideTheirNearestFollower"},
	},
	{
		name:  "queued-pull-fails-the-update",
		file:  "meshd/workloads/fetches.go",
		edits: []edit{{"l.attempt.Postpone(now)", ""}},
		suite: suite{"meshd/cell", "TestUpdateWaitsForAQueuedPullWhileOthersAdvance"},
	},
	{
		name:  "kind-falls-back-while-a-host-starts",
		file:  "cli/plan/replication.go",
		edits: []edit{{`len(replicas) == 0 && reasons == ""`, `len(replicas) == 0 && remedy != ""`}},
		suite: suite{"cli/plan", "TestTheKindOfANewVolume"},
	},
	{
		name:  "distance-replicas-must-run-the-workload",
		file:  "cli/plan/replication.go",
		edits: []edit{{"memberCells(status), replicaCells(status)", "memberCells(status), g.ownerCells(status)"}},
		suite: suite{"cli/plan", "TestDistanceSetsThePriceOfAVolume"},
	},
	{
		name:  "kind-accepts-one-copy-on-several-hosts",
		file:  "cli/plan/replication.go",
		edits: []edit{{"len(members) > 1 &&", "len(members) < 0 &&"}},
		suite: suite{"cli/plan", "TestTheKindOfANewVolume"},
	},
	{
		name: "distance-join-uses-only-the-first-address",
		file: "meshd/cell/lifecycle/join.go",
		edits: []edit{
			{"privateHeadStart = 2 * joinRetry", "privateHeadStart = 0"},
			{"range j.addresses {\n\t\tif onlyPrivate", "range j.addresses[:1] {\n\t\tif onlyPrivate"},
		},
		suite: suite{"test/sim", "TestPrivateNetworkIsPreferredIfJoinedOverIt"},
	},
	{
		name:  "distance-death-needs-a-reporter-that-cannot-exist",
		file:  "meshd/mesh/swim/peer.go",
		edits: []edit{{"m == nil || !m.HasHomeRelay(d.options.Self)", "true"}},
		suite: suite{"test/sim", "TestRepeatedPowerCutsBehindANAT"},
	},
	{
		name:  "distance-unreachable-instance-is-silent",
		file:  "meshd/network/status.go",
		edits: []edit{{"unreachableAlarms(c.host, c.workloads, status.Workloads, status.Raise)", ""}},
		suite: suite{"test/sim", "TestStatusNamesAnInstanceOutsideTheClusterNetwork"},
	},

	// Thin volumes.
	{
		name:  "thin-new-volume-looks-full",
		file:  "volumed/blockd/space.go",
		edits: []edit{{"min(room.DiskSize, firstSizeMax)", "512 << 20"}},
		suite: suite{"volumed/blockd", "TestADeviceFollowsTheDisksOfItsHosts"},
	},
	{
		name:  "thin-deficit-ignores-root",
		file:  "volumed/blockd/disk.go",
		edits: []edit{{"h.forRoot.Store(new(disk.FreeForRoot))", ""}},
		suite: suite{"volumed/blockd", "TestTheDeficitIncludes"},
	},
	{
		name:  "thin-credit-of-any-replica",
		file:  "volumed/blockd/replica/space.go",
		edits: []edit{{"voters[max(leader, majority-1)]", "voters[0]"}},
		suite: suite{"volumed/blockd/replica", "TestAWriteNeedsTheCreditOfTheOwnerAndAMajority"},
	},
	{
		name:  "thin-full-disk-stops-replica",
		file:  "volumed/blockd/replica/persist.go",
		edits: []edit{{"store.IsFull(err) {", "false {"}},
		suite: suite{"volumed/blockd/replica", "TestAStarvedFollowerWaits"},
	},
	{
		name:  "thin-starved-follower-never-borrows",
		file:  "volumed/blockd/replica/space.go",
		edits: []edit{{"s.IsStarved() && missing <= min(s.request.Pledged, s.reserve)", "false"}},
		suite: suite{"volumed/blockd/replica", "TestAStarvedFollowerWaits"},
	},
	{
		name:  "thin-no-rescue",
		file:  "volumed/blockd/replica/space.go",
		edits: []edit{{"missing <= s.reserve", "false"}},
		suite: suite{"volumed/blockd/replica", "TestTheReserveIsLentOnlyOnceTheWorkloadIsGone"},
	},
	{
		name:  "thin-discard-forgets-its-index",
		file:  "volumed/blockd/store/sparse.go",
		edits: []edit{{"markEmpty(extent, index)", "markEmpty(extent, 0)"}},
		suite: suite{"volumed/blockd/replica", "TestACopyFreesSpaceBeforeItTakesAny"},
	},
	{
		name:  "thin-discard-ignores-view",
		file:  "volumed/blockd/store/sparse.go",
		edits: []edit{{"s.view.save(extent)", ""}},
		suite: suite{"volumed/blockd/replica", "TestAcknowledgedFlushesSurvive"},
	},
	{
		name:  "thin-copy-keeps-discarded-data",
		file:  "volumed/blockd/replica/copy.go",
		edits: []edit{{"discardFirst(r.store, reply)", ""}},
		suite: suite{"volumed/blockd/replica", "TestAcknowledgedFlushesSurvive"},
	},
	{
		name:  "thin-repair-fills-holes",
		file:  "volumed/blockd/replica/repair.go",
		edits: []edit{{"peer.IsDiscarded &&", "false &&"}},
		suite: suite{"volumed/blockd/replica", "TestARepairOfTheTableTakesNoSpace"},
	},
	{
		name:  "thin-headroom-is-only-promised",
		file:  "volumed/blockd/disk.go",
		edits: []edit{{":= h.spendHeadroom(disk, bytes)", ":= false"}},
		suite: suite{"volumed/blockd", "TestAFullDiskStillGrants"},
	},
	{
		name:  "thin-full-follower-blocks-failover-silently",
		file:  "meshd/volumes/synchronous/status.go",
		edits: []edit{{"case r.starvedVoter() != 0:", "case false:"}},
		suite: suite{"meshd/volumes/synchronous", "TestAFullFollowerIsNamed"},
	},
	{
		name:  "thin-btrfs-copies-on-write",
		file:  "volumed/blockd/files.go",
		edits: []edit{{"disableCopyOnWrite(draft)", ""}},
		suite: suite{"volumed/blockd", "TestAReplicaOverwritesOnAFullDisk"},
	},
	{
		name:  "thin-replica-stays-on-full-host",
		file:  "meshd/volumes/synchronous/leader.go",
		edits: []edit{{" || l.isCramped(cell, present)", ""}},
		suite: suite{"meshd/volumes/synchronous", "TestAReplicaWithoutRoomMakesWay"},
	},
	{
		name:  "thin-owner-stays-on-full-host",
		file:  "meshd/volumes/synchronous/move.go",
		edits: []edit{{"l.shouldLeaveFullDisk()", "false"}},
		suite: suite{"meshd/volumes/synchronous", "TestAnOwnerWithoutRoomHandsOver"},
	},

	// Durability.
	{
		name:  "blockd-fuse-answers-fsync-at-once",
		file:  "volumed/blockd/fuse/fuse.go",
		edits: []edit{{"return newReply(), device.Flush()", "go device.Flush()\nreturn newReply(), nil"}},
		suite: suite{"volumed/blockd/fuse", "TestFsyncWaitsForTheDevice"},
	},
	{
		name:  "blockd-file-sync-does-nothing",
		file:  "volumed/blockd/files.go",
		edits: []edit{{`f.control("fdatasync", unix.Fdatasync)`, "error(nil)"}},
		suite: suite{"volumed/blockd", "TestSyncReachesTheKernel"},
	},
	{
		name:  "snapshots-never-sync",
		file:  "volumed/disk/disk.go",
		edits: []edit{{"= unix.Fsync", "= func(int) error { return nil }"}},
		suite: suite{"volumed/disk", "TestSyncReachesTheKernel"},
	},
	{
		name:  "snapshots-chunks-are-not-synced",
		file:  "volumed/cas/cas.go",
		edits: []edit{{"s.sync(files)", "s.sync(nil)"}},
		suite: suite{"volumed/disk", "TestASnapshotSurvivesAPowerCut"},
	},
	{
		name:  "snapshots-rename-is-not-synced",
		file:  "volumed/disk/disk.go",
		edits: []edit{{"return Sync(filepath.Dir(to))", "return nil"}},
		suite: suite{"volumed/disk", "TestASnapshotSurvivesAPowerCut"},
	},

	// Sick hosts.
	{
		name:  "sick-read-error-is-fatal",
		file:  "volumed/blockd/store/unreadable.go",
		edits: []edit{{"err == nil || f.probe == nil", "true"}},
		suite: suite{"volumed/blockd/replica", "TestUnreadableSectorsOnAllHostsAreRepaired"},
	},
	{
		name:  "sick-outage-counts-as-bad-sectors",
		file:  "volumed/blockd/store/unreadable.go",
		edits: []edit{{"err := f.probe()", "err := error(nil)"}},
		suite: suite{"volumed/blockd/replica", "TestAnOutageOfAllDisksEndsByItself"},
	},
	{
		name:  "sick-cleared-page-is-not-repaired",
		file:  "volumed/blockd/store/unreadable.go",
		edits: []edit{{"f.hasCleared.Store(true)", ""}},
		suite: suite{"volumed/blockd/replica", "TestAWriteToABadPage"},
	},
	{
		name:  "sick-unreadable-record-ends-the-log",
		file:  "volumed/blockd/store/log.go",
		edits: []edit{{"r.file.unreadable.Load() > unreadable", "unreadable < 0"}},
		suite: suite{"volumed/blockd/replica", "TestAnUnreadableLastRecord"},
	},
	{
		name:  "sick-failed-sync-is-damage",
		file:  "volumed/blockd/store/store.go",
		edits: []edit{{"ErrSync, err)", "ErrDamaged, err)"}},
		suite: suite{"volumed/blockd/replica", "TestAnOutageOfAllDisksEndsByItself"},
	},
	{
		name:  "sick-failed-sync-is-only-retried",
		file:  "volumed/blockd/store/log.go",
		edits: []edit{{"r.transfer(r.file.Write, unsynced, r.synced)", "error(nil)"}},
		suite: suite{"volumed/blockd/replica", "TestWhatAFailedSyncHasLeft"},
	},
	{
		name:  "sick-follower-slows-the-workload-at-once",
		file:  "volumed/blockd/replica/pace.go",
		edits: []edit{{"now-l.since < slowingDelay", "false"}},
		suite: suite{"volumed/blockd/replica", "TestASlowFollowerSlows"},
	},
	{
		name:  "sick-hopeless-follower-slows-the-workload",
		file:  "volumed/blockd/replica/pace.go",
		edits: []edit{{" && l.timeToCatchUp(written/2) <= catchUpTime", ""}},
		suite: suite{"volumed/blockd/replica", "TestAHopelessFollower"},
	},
	{
		name:  "sick-heartbeats-wait-behind-data",
		file:  "volumed/blockd/peers.go",
		edits: []edit{{"m.IsHeartbeat() &&", "false &&"}},
		suite: suite{"volumed/blockd", "TestHeartbeatsShareOneConnection"},
	},
	{
		name:  "sick-link-stays-on-the-tunnel",
		file:  "volumed/blockd/sender.go",
		edits: []edit{{"go s.seekDirect(ctx, found)", ""}},
		suite: suite{"volumed/blockd", "TestALinkReturnsToTheDirectPath"},
	},
	{
		name:  "sick-last-copy-is-set-aside",
		file:  "meshd/volumes/synchronous/local_replica.go",
		edits: []edit{{"g.local.Damaged && !g.triage.canRebuild()", "false"}},
		suite: suite{"meshd/volumes/synchronous", "TestADamagedReplicaIsSetAsideOnly"},
	},
	{
		name:  "sick-advice-deletes-remains",
		file:  "meshd/volumes/synchronous/rescue.go",
		edits: []edit{{"t.alive(cell) && !isInFirstCopy(report)", "canPromote || hasMixture"}},
		suite: suite{"meshd/volumes/synchronous", "TestEveryStoppedVolumeHasAWayOut"},
	},
	{
		name:  "sick-mixture-replaces-a-majority",
		file:  "meshd/volumes/synchronous/operator.go",
		edits: []edit{{" && !g.local.HasLeader && !g.triage.canElect()", ""}},
		suite: suite{"meshd/volumes/synchronous", "TestAFlawedReplicaIsNotPromoted"},
	},
	{
		name:  "sick-rescue-reuses-the-indexes-of-a-copy",
		file:  "volumed/blockd/store/store.go",
		edits: []edit{{"s.extents.newest()", "0"}},
		suite: suite{"volumed/blockd/replica", "TestOnlyARescueAcceptsAPartialCopy"},
	},
	{
		name:  "sick-cancelled-copy-stays-on-disk",
		file:  "volumed/blockd/replica/persist.go",
		edits: []edit{{"r.store.SavedMixedUntil() == mixedUnknown", "false"}},
		suite: suite{"volumed/blockd/replica", "TestAReplicaThatTurnsOutToNeedNoCopy"},
	},
	{
		name:  "sick-stalled-mount-holds-up-a-shutdown",
		file:  "volumed/mountd/holder.go",
		edits: []edit{{"k.users.areStranded()", "false"}},
		suite: suite{"volumed/mountd", "TestAStalledMountIsKeptOnly"},
	},
	{
		name:  "hosts-all-followers-may-shut-down",
		file:  "meshd/volumes/synchronous/shutdown.go",
		edits: []edit{{"m.Responding && !l.isGoing(m)", "m.Responding"}},
		suite: suite{"meshd/volumes/synchronous", "TestTheOwnerLetsOnlyAMinorityShutDown"},
	},
	{
		name:  "hosts-clone-becomes-a-peer",
		file:  "meshd/volumes/synchronous/group.go",
		edits: []edit{{"replica != 0 && !g.triage.isClone(cell)", "replica != 0"}},
		suite: suite{"meshd/volumes/synchronous", "TestACloneDoesNotTakeThePlace"},
	},
	{
		name:  "sick-slow-owner-stays",
		file:  "meshd/volumes/synchronous/move.go",
		edits: []edit{{"case l.shouldEvacuate():", "case false:"}},
		suite: suite{"meshd/volumes/synchronous", "TestASlowOwnerHandsOver"},
	},
	{
		name:  "sick-flight-waits-for-the-disk",
		file:  "meshd/volumes/synchronous/leader.go",
		edits: []edit{{"l.isEvacuationOverdue()", "false"}},
		suite: suite{"meshd/volumes/synchronous", "TestAFlightDoesNotDependOnTheSickDisk"},
	},
	{
		name: "sick-stall-restarts-the-wait",
		file: "meshd/volumes/synchronous/sick_disk.go",
		edits: []edit{{"!l.isMajority(l.hasBetterDisk)",
			"!l.isMajority(func(m *blockpb.Member) bool { return l.hasBetterDisk(m) && l.isCurrent(m) })"}},
		suite: suite{"meshd/volumes/synchronous", "TestAFlightDoesNotDependOnTheSickDisk"},
	},
	{
		name:  "sick-load-moves-in-circles",
		file:  "meshd/volumes/synchronous/sick_disk.go",
		edits: []edit{{" && !l.triage.hasJustTakenOver()", ""}},
		suite: suite{"meshd/volumes/synchronous", "TestALoadThatMovesAlong"},
	},
	{
		name:  "sick-restored-hosts-delete-their-replicas",
		file:  "meshd/volumes/synchronous/local_replica.go",
		edits: []edit{{"slices.ContainsFunc(members, isOwn)", "slices.ContainsFunc(members[:0], isOwn)"}},
		suite: suite{"meshd/volumes/synchronous", "TestTheReplicaOfAFormerIdentity"},
	},
	{
		name:  "sick-restored-hosts-call-only-former-keys",
		file:  "meshd/cell/lifecycle/boot.go",
		edits: []edit{{"peerSearch{l}.askForNewIdentities()", ""}},
		suite: suite{"test/sim", "TestRestoredHostsFindEachOther"},
	},

	// Restores.
	{
		name:  "restore-calls-a-restarting-update-stopped",
		file:  "meshd/workloads/summary/summary.go",
		edits: []edit{{"f.Failure != nil && isRestarted(w)", "false && isRestarted(w)"}},
		suite: suite{"test/sim", "TestFailedUpdateWithVolumesIsNotCalledStopped"},
	},
	{
		name:  "restore-replaces-data-of-a-running-project",
		file:  "cli/restore/steps.go",
		edits: []edit{{"r.awaitExit, ", ""}},
		suite: suite{"cli/restore", "TestRestoreCanBeKilledAtEveryStep"},
	},
	{
		name:  "restore-starts-a-service-before-its-database",
		file:  "meshd/workloads/jobs.go",
		edits: []edit{{" && j.blocker(view) == nil", ""}},
		suite: suite{"test/sim", "TestDependencies_AnEmptyOnePassesItsOwnOn"},
	},
	{
		name:  "restore-ends-the-history-with-discarded-data",
		file:  "internal/retention/retention.go",
		edits: []edit{{"h.raise(result, Periodic)", ""}},
		suite: suite{"volumed/filereplica", "TestRestoredDataIsKeptAsLongAsTheDataThatItReplaced"},
	},
	{
		name:  "restore-expires-the-first-undo-of-a-search",
		file:  "internal/retention/retention.go",
		edits: []edit{{"(isFirstOfDay || isLastOfDay)", "(isFirstOfDay && false || isLastOfDay)"}},
		suite: suite{"internal/retention", "TestTheFirstAndLastRestoreOfADayAreProtectedForAWeek"},
	},

	// Trust.
	{
		name:  "trust-hold-permits-any-snapshot",
		file:  "volumed/access.go",
		edits: []edit{{"bytes.Equal(q.Snapshot, permitted)", "!bytes.Equal(nil, permitted)"}},
		suite: suite{"volumed", "TestAHoldPermitsOneSnapshot"},
	},
	{
		name:  "trust-key-loses-a-prefix-within-its-epoch",
		file:  "internal/trust/store.go",
		edits: []edit{{"containsAll(o.Prefixes, earlier.Prefixes) && ", ""}},
		suite: suite{"cli", "TestOnlyALossOfRights"},
	},
	{
		name:  "trust-hold-permits-any-volume",
		file:  "meshd/workloads/restore.go",
		edits: []edit{{"hold.Slot == slot", "hold.Slot >= slot"}},
		suite: suite{"test/sim", "TestOnlyAHoldThatNamesASnapshotPermitsARestore"},
	},
	{
		name:  "trust-deploy-key-takes-all-connections",
		file:  "cli/client/relay/slots.go",
		edits: []edit{{`v.LockDirectory == ""`, "true"}},
		suite: suite{"cli/client/relay", "TestDeployKeyLeavesConnectionsForAnAdmin"},
	},
	{
		name:  "trust-control-plane-takes-any-rollback",
		file:  "addons/controld/api.go",
		edits: []edit{{"operator.Role == trust.RoleDeploy && !slices", "false && !slices"}},
		suite: suite{"addons/controld", "TestOnlyAuthorizedRequestsCommit"},
	},
	{
		name:  "trust-dockerfile-is-preprocessed",
		file:  "cli/compose/build.go",
		edits: []edit{{`strings.HasSuffix(dockerfileOf(b), ".in")`, "false"}},
		suite: suite{"cli/compose", "TestBuildReadsOnlyTheProjectsFiles"},
	},
	{
		name:  "trust-context-links-to-a-key",
		file:  "cli/compose/build.go",
		edits: []edit{{"p.files.CheckContext(b.Context)", "nil"}},
		suite: suite{"cli/compose", "TestBuildContextHasNoLinkToAKey"},
	},
	{
		name:  "trust-image-comes-from-a-path",
		file:  "cli/images/builder/policy.go",
		edits: []edit{{"range fileTransports", "range fileTransports[:0]"}},
		suite: suite{"cli/images/builder", "TestDockerfileTakesNoImageFromAPath"},
	},
	{
		name:  "trust-dotenv-is-read-unchecked",
		file:  "cli/compose/discover.go",
		edits: []edit{{"p.withDotEnv,", "cli.WithDotEnv,"}},
		suite: suite{"cli/workloads/commandtest", "TestProjectCannotChooseOtherFilesThroughItsVariables"},
	},
	{
		name:  "trust-signature-is-not-checked",
		file:  "internal/trust/statement.go",
		edits: []edit{{"!ed25519.Verify(s.Signer[:], message, s.Signature)", "len(message) == 0"}},
		suite: suite{"internal/trust", "TestPublishedVectors"},
	},
	{
		name:  "trust-deploy-key-takes-other-volumes",
		file:  "internal/trust/store.go",
		edits: []edit{{"!o.Covers(spec.Group)", "false"}},
		suite: suite{"internal/trust", "TestStoreRefusesUnauthorizedStatements"},
	},
	{
		name:  "trust-old-roster-returns",
		file:  "internal/trust/store.go",
		edits: []edit{{"s.Epoch < max(l.Epoch, 1)", "s.Epoch < 1"}},
		suite: suite{"internal/trust", "TestStoreRefusesUnauthorizedStatements"},
	},

	// Placement and updates.
	{
		name:  "placement-ignores-pending-instances",
		file:  "meshd/workloads/placement/check.go",
		edits: []edit{{"c.Allocated.Plus(pending.Amount)", "c.Allocated.Plus(Amount{})"}},
		suite: suite{"meshd/workloads/placement", "TestTheShortfallCountsEverythingThatHasToFit"},
	},
	{
		name:  "placement-retries-a-host-after-crashes",
		file:  "meshd/workloads/crashes.go",
		edits: []edit{{"ty.views.hasCrashedOn(cell, tenants...)", "false"}},
		suite: suite{"test/sim", "TestCrashes_EachHostIsTriedOnceADay"},
	},
	{
		name:  "ordinary-alarms-stand-alone",
		file:  "meshd/report/health/causes.go",
		edits: []edit{{"alarms[i].Consequence = true", ""}},
		suite: suite{"test/sim/search", "TestADeployWhileAHostIsOffRaisesOneAlarm"},
	},
	{
		name:  "ordinary-probe-stops-at-a-redirect",
		file:  "addons/edged/proxy/route_probe.go",
		edits: []edit{{"redirectsMax = 5", "redirectsMax = 0"}},
		suite: suite{"addons/edged/proxy", "TestProbeFollowsRedirectsWithinItsRoute"},
	},
	{
		name:  "ordinary-server-errors-raise-nothing",
		file:  "meshd/network/ingress/traffic.go",
		edits: []edit{{"errorsPercent = 90", "errorsPercent = 101"}},
		suite: suite{"meshd/network/ingress", "TestAWarningSaysThatNearlyAllVisitsFail"},
	},
	{
		name:  "placement-keeps-the-older-copy",
		file:  "meshd/workloads/decide/replica.go",
		edits: []edit{{"trueFirst(a.atHome, b.atHome),", ""}},
		suite: suite{"test/sim/search", "TestSingleEvents"},
	},
	{
		name:  "placement-forgets-the-predecessor",
		file:  "meshd/workloads/decide/step.go",
		edits: []edit{{"r.has(func(y *member) bool { return y.tentative })", "false"}},
		suite: suite{"meshd/workloads/decide", "TestPredecessorIsRememberedDuringAProbation"},
	},
	{
		name: "placement-stops-volumes-every-minute",
		file: "meshd/volumes/controller.go",
		edits: []edit{
			{"type Controller struct {", "type Controller struct { stops bool"},
			{"v, kind := c.volumeOf(key, slot)\n", `v, kind := c.volumeOf(key, slot)
				if c.stops { return false, true, "" }
				`},
			{"c.executeDeferred()\n", `c.executeDeferred()
				if stops := c.host.Wall().Second() < 5; stops != c.stops {
					c.stops = stops
					for key, spec := range c.Specs() { c.Changed(spec.VolumeGroup(key, 0)) }
				}
				`},
		},
		suite: suite{"test/sim", "TestSimRandomFaults"},
	},
	{
		name:  "placement-stop-cancels-its-move",
		file:  "meshd/volumes/synchronous/move.go",
		edits: []edit{{"case l.handingOver:", "case false:"}},
		suite: suite{"meshd/volumes/synchronous", "TestTheEndsOfAMove"},
	},
	{
		name:  "placement-decides-a-move-again",
		file:  "meshd/volumes/synchronous/move.go",
		edits: []edit{{"return slices.Contains(l.destinations(), to)", "return false"}},
		suite: suite{"meshd/volumes/synchronous", "TestTheEndsOfAMove"},
	},
	{
		name:  "placement-restores-before-updating",
		file:  "meshd/workloads/reconcile.go",
		edits: []edit{{"w.MovedForUpdate = view.hasMovedForUpdate", ""}},
		suite: suite{"test/sim", "TestAReplicaMovesAndIsUpdatedInOneStep"},
	},
	{
		name:  "placement-keeps-old-refusals",
		file:  "meshd/workloads/denial.go",
		edits: []edit{{"!ds.concernsRevisionInUse(view, d)", "false"}},
		suite: suite{"test/sim", "TestARefusalIsForgottenWithItsRevision"},
	},

	// One container with files.
	{
		name:  "app-name-before-data",
		file:  "volumed/mountd/ext4.go",
		edits: []edit{{",nodelalloc\"", "\""}},
		suite: suite{"volumed/mountd", "TestPowerCutLeavesNoEmptyFileBehindARename"},
	},
	{
		name:  "app-websocket-is-not-held",
		file:  "addons/edged/proxy/attempt.go",
		edits: []edit{{"a.startHold(time.Now())\n", "if a.request.Header.Get(\"Upgrade\") != \"\" {\nreturn nil, errNoEndpoint\n}\na.startHold(time.Now())\n"}},
		suite: suite{"addons/edged/proxy", "TestWebSocketHandshakeWaits"},
	},
	{
		name:  "app-one-client-fills-the-lobby",
		file:  "addons/edged/proxy/lobby.go",
		edits: []edit{{"victim == nil {", "true {"}},
		suite: suite{"addons/edged/proxy", "TestOneClientCannotFillTheLobby"},
	},
	{
		name:  "app-stop-cuts-a-response-off",
		file:  "addons/edged/proxy/endpoint.go",
		edits: []edit{{" || e.bodies.Load() > 0", ""}},
		suite: suite{"addons/edged/proxy", "TestAStopIsConfirmedOnceTheOpenResponsesHaveEnded"},
	},
	{
		name:  "app-cut-off-edge-holds",
		file:  "meshd/network/ingress/ingress.go",
		edits: []edit{{"&& c.isCutOff()", "&& false"}},
		suite: suite{"meshd/network/ingress", "TestCutOffEdgeExpectsNoInstance"},
	},
	{
		name:  "app-wrong-route-keeps-it-down",
		file:  "meshd/workloads/routes.go",
		edits: []edit{{"&& isProven &&", "&& isProven && false &&"}},
		suite: suite{"meshd/workloads", "TestAWrongRouteCannotKeepAProvenRevisionDown"},
	},
	{
		name:  "app-wrong-route-keeps-others-down",
		file:  "runnerd/health/listening.go",
		edits: []edit{{" || time.Since(l.partlyOpen) >= otherRoutesWait", ""}},
		suite: suite{"runnerd/health", "TestAWrongRouteDoesNotKeepTheOthersDown"},
	},
	{
		name:  "app-shutdown-is-never-confirmed",
		file:  "meshd/workloads/local.go",
		edits: []edit{{"l.reported && l.actual.AwaitsWithdrawal", "false"}},
		suite: suite{"meshd/workloads", "TestAStopWaitsForTheEdgesAndNoLonger"},
	},
	{
		name:  "app-slow-start-fails",
		file:  "meshd/workloads/rollout/rollout.go",
		edits: []edit{{"max(limit, deadlineUnchecked)", "limit + 0"}},
		suite: suite{"meshd/workloads/rollout", "TestSlowStartNeedsNoHealthCheckInTheFile"},
	},
	{
		name:  "app-image-start-time-is-ignored",
		file:  "meshd/workloads/rollout/rollout.go",
		edits: []edit{{", actual.ImageStartTime)", ")"}},
		suite: suite{"meshd/workloads/rollout", "TestSlowStartNeedsNoHealthCheckInTheFile"},
	},
	{
		name:  "app-silent-cell-lacks-the-image",
		file:  "meshd/workloads/blobs.go",
		edits: []edit{{"m.InService && (m.Suspected || avoid(m.ID))", "false"}},
		suite: suite{"meshd/daemon", "TestUnavailableBlob"},
	},

	// Gaps.
	{
		name:  "gap-repeats-a-post",
		file:  "addons/edged/proxy/gaps.go",
		edits: []edit{{"!a.isSafe || !sent", "!sent"}},
		suite: suite{"addons/edged/proxy", "TestRepeatsAfterAGap"},
	},
	{
		name:  "gap-shows-the-error-page",
		file:  "addons/edged/proxy/gaps.go",
		edits: []edit{{"!sent.Before(gaps.unsettled)", "true"}},
		suite: suite{"addons/edged/proxy", "TestRepeatsAfterAGap"},
	},
	{
		name:  "gap-excuses-no-exit",
		file:  "meshd/workloads/gaps.go",
		edits: []edit{{"v.excuse(view) > v.host.Now()", "false"}},
		suite: suite{"test/sim", "TestGaps_AnApplicationReturnsWithItsDatabase"},
	},
	{
		name:  "gap-leaves-the-backoff",
		file:  "meshd/workloads/gaps.go",
		edits: []edit{{"l.resetsBackoff = true", "l.resetsBackoff = false"}},
		suite: suite{"test/sim", "TestGaps_AnApplicationReturnsWithItsDatabase"},
	},

	// The edge.
	{
		name:  "edge-repeats-a-post",
		file:  "addons/edged/proxy/attempt.go",
		edits: []edit{{"== http.MethodOptions", "== http.MethodOptions || true"}},
		suite: suite{"addons/edged/proxy", "TestOnlySafeOrUnsentRequestsAreRetried"},
	},
	{
		name:  "edge-passes-forged-headers",
		file:  "addons/edged/proxy/headers.go",
		edits: []edit{{`strings.HasPrefix(folded, "x-forwarded")`, `folded == "x-forwarded-for"`}},
		suite: suite{"addons/edged/proxy", "TestClientsCannotForgeHeadersAndResponsesStream"},
	},
	{
		name:  "edge-passes-a-forged-identity",
		file:  "addons/edged/proxy/headers.go",
		edits: []edit{{"foldHeader(name)", "strings.ToLower(name)"}},
		suite: suite{"addons/edged/proxy", "TestIdentityHeadersCannotBeForged"},
	},
	{
		name:  "edge-takes-a-redirect-for-a-sign-in",
		file:  "addons/edged/proxy/forward_auth.go",
		edits: []edit{{"/100 != 2", "/100 > 3"}},
		suite: suite{"addons/edged/proxy", "TestForwardAuthDecides"},
	},
	{
		name:  "edge-gives-a-deploy-key-all-hosts",
		file:  "internal/trust/store.go",
		edits: []edit{{"spec.IsProxy()", "false"}},
		suite: suite{"internal/trust", "TestDeployKeyGetsNoVisitorsOfOthers"},
	},
	{
		name:  "edge-ignores-the-allow-list",
		file:  "addons/edged/proxy/rules.go",
		edits: []edit{{"!r.allows(request.RemoteAddr, containers)", "false"}},
		suite: suite{"addons/edged/proxy", "TestRouteRules"},
	},
}
