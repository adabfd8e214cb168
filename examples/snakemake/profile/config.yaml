executor: cluster-generic
jobs: 3
default-resources: {mem_mb: 512}
cluster-generic-submit-cmd: profile/submit --name {rule} --cpus {threads} --mem {resources.mem_mb}
cluster-generic-status-cmd: profile/status
cluster-generic-cancel-cmd: caprock job cancel
