"""Data sets as devices get them, in forms that tests can compare."""

from types import SimpleNamespace

from node.learning.source import InMemory, Share
from node.workloads.data.datasets import forget_data, open_all, open_data
from protocol.experiment.experiment import Experiment
from protocol.experiment.sections.learning import Model


def opened(data, device=0, num_devices=1, *, seed=1, label_kind="auto", model="deepseek"):
    """Return the data of a device, and their schema."""
    settings = {"data": data, "devices": num_devices, "seed": seed, "model": Model(kind=model)}
    experiment = Experiment().model_copy(update=settings)
    return open_data(experiment, label_kind, device), open_all(experiment, label_kind)[1]


def share(data, device=0, num_devices=1, **settings):
    """Return the share of a device."""
    mine, schema = opened(data, device, num_devices, **settings)
    return mine.share(schema)


def parts(data, num_devices, **settings):
    """Return the indices of each device among the training samples."""
    mine, schema = opened(data, 0, num_devices, **settings)
    return mine.parts(schema)


def load(data, seed=1, label_kind="auto", **settings):
    """Return a whole data set as arrays, read anew."""
    forget_data()
    data = data.model_copy(update={"partition": "iid", "min_samples_per_device": 1})
    mine, schema = opened(data, seed=seed, label_kind=label_kind, **settings)
    whole = mine.share(schema)
    train, test = whole.train.whole(), whole.test.whole()
    return SimpleNamespace(
        train_x=train.x.numpy(),
        train_y=train.y.numpy(),
        test_x=test.x.numpy(),
        test_y=test.y.numpy(),
        sample_shape=schema.form.shape,
        num_outputs=schema.labels.num_outputs,
        groups=mine.rows.groups,
        found=mine.found.files,
        schema=schema,
        fingerprint=mine.summary.fingerprint,
    )


def share_of(x, y, test_x, test_y):
    """Return a share of tensors."""
    return Share(InMemory(x, y), InMemory(test_x, test_y))


def schema_of(experiment):
    """Return the schema of an experiment with classes."""
    return open_all(experiment, "classes")[1]
