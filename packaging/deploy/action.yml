name: Deploy to Colloid
description: Deploys the default branch, starts a preview for a pull request, and deletes it when that is closed.

inputs:
  deploy-key:
    description: The content of the deploy key's file. Previews need a key of their own.
    required: true
  ssh-key:
    description: The private SSH key of that deploy key.
    required: true
  known-hosts:
    description: The hosts' lines of known_hosts.
    required: true
  cluster-file:
    description: The path of the cluster file.
    default: colloid.cluster
  cli-url:
    description: The HTTPS URL of the colloid client. Without it, colloid must be installed.
  cli-sha256:
    description: The checksum of that client.
  flags:
    description: Further flags of colloid apply, separated by spaces.
  preview-prefix:
    description: A preview is the project with this prefix and the number of its pull request.
    default: preview-
  preview-domain:
    description: The files get PROJECT.DOMAIN, such as preview-12.example.net, as the variable PREVIEW_HOST.
  data-from:
    description: The project whose data a new preview copies.

outputs:
  url:
    description: The first URL that serves, if there is one.
    value: ${{ steps.deploy.outputs.url }}

runs:
  using: composite
  steps:
    # Every value passes through the environment, so that none can be taken for a command.
    - id: deploy
      shell: bash
      env:
        COLLOID_DEPLOY_KEY: ${{ inputs.deploy-key }}
        COLLOID_SSH_KEY: ${{ inputs.ssh-key }}
        COLLOID_KNOWN_HOSTS: ${{ inputs.known-hosts }}
        COLLOID_CLUSTER_FILE: ${{ inputs.cluster-file }}
        COLLOID_CLI_URL: ${{ inputs.cli-url }}
        COLLOID_CLI_SHA256: ${{ inputs.cli-sha256 }}
        COLLOID_PREVIEW_PREFIX: ${{ inputs.preview-prefix }}
        COLLOID_PREVIEW_DOMAIN: ${{ inputs.preview-domain }}
        COLLOID_DATA_FROM: ${{ inputs.data-from }}
        APPLY_FLAGS: ${{ inputs.flags }}
        DEFAULT_BRANCH: ${{ github.event.repository.default_branch }}
        PULL_ACTION: ${{ github.event.action }}
        PULL_NUMBER: ${{ github.event.pull_request.number }}
        PULL_REPOSITORY: ${{ github.event.pull_request.head.repo.full_name }}
      run: exec "$GITHUB_ACTION_PATH/github"
