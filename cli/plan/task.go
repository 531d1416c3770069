package plan

// markTask decides whether a service may be a one-off task, which gets no restarts. Only a new Compose service becomes one, so
// a deployed service keeps its policy and its container.
func (p *planner) markTask(st *Step) {
	isNew := p.replaced(st).latest() == nil
	switch {
	case st.Origin == FromCompose && isNew:
		st.Spec.MayBeTask = st.MayBeTask
		st.Spec.MayBeTask = st.Spec.LooksLikeTask()
	case st.Origin == FromCompose:
		st.Spec.MayBeTask = st.Spec.MayBeTask && st.MayBeTask
	case st.Origin == FromBackup && isNew:
		st.Spec.MayBeTask = false // this cluster does not know whether the service has been good
	}
}
