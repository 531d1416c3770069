package cmdline

// BeingHeld returns the message for a change to a project that a restore holds, or a move from Docker if isMove is set.
func BeingHeld(project string, isMove bool) string {
	if isMove {
		return project + " is being moved from Docker\n  Wait for the move. If it was interrupted, " + MoveRemedy(project) + "."
	}
	return project + " is being restored\n  Wait for the restore. If it was interrupted, " + RestoreRemedy(project) + "."
}

// MoveRemedy names the commands that end an interrupted move from Docker.
func MoveRemedy(project string) string {
	return "repeat its command on the Docker host, or return to Docker there with `" + Format("colloid moved abandon %s", project) + "`"
}

// RestoreRemedy names the commands that end an interrupted restore.
func RestoreRemedy(project string) string {
	return "finish it with `" + Format("colloid restore %s --finish", project) + "`, or go back with `" +
		Format("colloid restore %s --abort", project) + "`"
}

// RollbackAdvice tells an operator to return a project to a release, whose number is 0 if it is unknown. The command always names
// its target, because without one it would go further back after any other rollback.
func RollbackAdvice(project string, release uint32) string {
	if release == 0 {
		return "if an earlier release was good, choose it from `" + Format("colloid releases %s", project) + "` and run `" +
			Format("colloid rollback %s RELEASE", project) + "`"
	}
	return "run `" + Format("colloid rollback %s %d", project, release) + "`"
}

// ExecAdvice says how a key gets the right to run commands in one project or, if project is "", in one workload.
func ExecAdvice(project, name string) string {
	if project != "" {
		name = project + "-*"
	}
	return "To let your key run commands only in " + name + ", have an admin run `" +
		Format("colloid cluster policy add runnerd %s", "operator NAME KEY "+name) + "`, with the NAME and KEY of `colloid trust operator show`."
}

// EnvironmentNoProject is the variable that keeps the CLI from looking for a Compose project. A program that runs the CLI sets
// it, so that a name means the same in every working directory.
const EnvironmentNoProject = "COLLOID_NO_PROJECT"
