# `checkpoints` is a directory that all agents share.
variables: {checkpoints: /shared/train}
name: train
gang: true
count: 2
one_per_agent: true
cpus: 1
mem: 2GB
ports: 1
retries: 2
lost_after: 30s
command: exec /opt/tensorflow/bin/python -u train.py
env:
  CHECKPOINTS: ${{ var.checkpoints }}
  TF_NUM_INTRAOP_THREADS: {template: "{{ cpus * 1 }}"}
  TF_CONFIG:
    template: '{"cluster": {"worker": {{ gang.peers | json }} }, "task": {"type": "worker", "index": {{ index }} } }'
files:
  # It learns y = 3x + 2. Each worker has its own samples.
  train.py: |
    import os, time
    import tensorflow as tf

    strategy = tf.distribute.MultiWorkerMirroredStrategy()
    index = strategy.cluster_resolver.task_id
    x = tf.random.stateless_normal([256], seed=[index, 0])
    with strategy.scope():
        line = tf.Variable([0.0, 0.0])
        last_loss = tf.Variable(
            0.0,
            synchronization=tf.VariableSynchronization.ON_READ,
            aggregation=tf.VariableAggregation.MEAN,
        )
    step = tf.Variable(0)
    state = tf.train.Checkpoint(line=line, last_loss=last_loss, step=step)
    shared = os.environ["CHECKPOINTS"]
    state.restore(tf.train.latest_checkpoint(shared))
    # All workers must save, because reading a variable such as `last_loss`, a metric or a batch
    # normalization needs all of them. Only the first one's copy outlasts its sandbox.
    directory = shared if index == 0 else "scratch"
    checkpoints = tf.train.CheckpointManager(state, directory, max_to_keep=2)

    def gradient():
        with tf.GradientTape() as tape:
            loss = tf.reduce_mean((line[0] * x + line[1] - (3 * x + 2)) ** 2)
        last_loss.assign(loss)
        return tape.gradient(loss, line)

    @tf.function
    def train():
        line.assign_sub(0.1 * strategy.reduce("MEAN", strategy.run(gradient), axis=None))
        step.assign_add(1)

    print("starting at step", step.numpy())
    while step.numpy() < 60:
        train()
        time.sleep(1)  # This stands for a larger model.
        if step.numpy() % 5 == 0:
            checkpoints.save()
    slope, offset = line.numpy()
    print(f"y = {slope:.2f}x + {offset:.2f}, learned by {strategy.num_replicas_in_sync} workers")
