// Package move takes Compose projects from this host's Docker into the cluster.
//
// [Find] asks Docker for a project, and for all that share networks with it. Those are a [Set], and each is a [Move]. [Set.Run]
// shows all refusals or one plan, and takes each of these steps for every project before it takes the next:
//
//  1. Send the images, and write the project held, without ports or routes.
//  2. Empty the project's volumes, and copy what can be copied while Docker serves.
//  3. Stop Docker's containers, and fill every volume.
//  4. Keep those containers from starting again, and check that none has run since step 3.
//  5. Release the project, and wait until it is ready.
//  6. Replace Docker's containers with placeholders.
//
// Until step 5, only Docker's copy of the data counts. Any failure then starts Docker's containers again, and the next attempt
// begins with step 1. From step 5 on, only the cluster's copy counts, and nothing is copied again. The type stage says on which
// side of that line a project is. docs/design/move.md has the reasons.
package move
