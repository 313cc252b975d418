"""Sections of an experiment about learning: the data, the model, and local training."""

import re
from collections.abc import Iterator
from math import inf
from typing import Annotated, Literal, TypeAlias

from pydantic import Discriminator, Field, Tag

from protocol.experiment.base.custom_component import Options, OrOwn, is_own
from protocol.experiment.base.section import NUMBER_OR_WORD, OrAuto, Section

DECODING_VERSION = 2
MAX_CALIBRATION_ROUNDS = 10_000
NUM_IMAGES = {"digits": 1797, "fashion_mnist": 60_000, "cifar10": 50_000}
"""Images per data set: all images of `digits`, including the later test set; training images of the
others."""
IN_FILES = ("table", "image_folder", "leaf", "problems")
"""Kinds of the user's labelled data that need no code."""
EQUAL_REWARDS = "equal_rewards"
"""Metric of GRPO: share of the groups so far in which all completions had the same reward."""

_LIST_OR_WORD = Discriminator(lambda value: "list" if isinstance(value, list | tuple) else "word")
Names: TypeAlias = Annotated[
    Annotated[str, Tag("word")] | Annotated[tuple[str, ...], Tag("list")], _LIST_OR_WORD
]


class Data(Section):
    """The data set, and its partition over the devices; see docs/data.md and docs/tables.md."""

    kind: OrOwn[
        Literal[
            "digits",
            "synthetic",
            "fashion_mnist",
            "cifar10",
            "table",
            "image_folder",
            "leaf",
            "quadratic",
            "python",
            "shakespeare",
            "text",
            "sums",
            "problems",
        ]
    ] = "digits"
    """Data set. Ready to use: `digits` (8x8, offline), `synthetic` (Gaussian classes), `fashion_mnist`,
    `cifar10` and `quadratic` (losses with a known minimum). Your files: `table`, `image_folder` and `leaf`.
    For language models: `python` (its documentation), `shakespeare`, `sums` (arithmetic problems), and your
    own `text` or `problems`."""
    file: str = ""
    """With `kind = "table"`: a CSV, xlsx, Parquet or npz file. With `"image_folder"` or `"leaf"`: a folder.
    With `"text"`: any file. With `"problems"`: JSON Lines of prompts and answers. If the path contains
    `{device}`, each device has its own data; otherwise it must exist on every host."""
    test_file: str = ""
    """With `kind = "table"`, `"image_folder"`, `"leaf"` or `"problems"`: the test set. If the path contains
    `{device}`, each device has its own."""
    image_size: Annotated[int, Field(ge=5, le=4096)] = 32
    """With `kind = "image_folder"` and a model that is not pretrained: side in pixels to which the centre
    crop of each image is resized."""
    image_range: tuple[Annotated[float, Field(ge=-1e38, le=1e38)], ...] = ()
    """With `kind = "image_folder"` or PIL images: the two pixel values that are mapped to 0 and 1, such as
    `[0, 4095]`. If empty, they follow from the bit depth and the values of all images."""
    image_background: OrAuto[Annotated[int, Field(ge=0, le=255)]] = "auto"
    """With `kind = "image_folder"` or PIL images: grey level of transparent pixels. `auto` is white, unless
    that would hide shapes."""
    context: Annotated[int, Field(ge=2, le=65_536)] = 128
    """With `kind = "python"`, `"shakespeare"` or `"text"`: context length, the number of bytes predicted in a
    sample."""
    terms: Annotated[int, Field(ge=2, le=100)] = 5
    """With `kind = "sums"`: number of digits that a problem adds up."""
    shown: Annotated[float, Field(ge=0, le=1)] = 0.4
    """With `kind = "sums"`: fraction of the solutions that show the running totals."""
    label: Names = ""
    """With `kind = "table"`: column or array of the labels, or a list of columns. If empty, `label` or `y` is
    used."""
    text: Names = "text"
    """With `kind = "table"` and a pretrained text classifier: column of the texts, or a list of two
    columns."""
    group: str = ""
    """With `kind = "table"` or `"problems"`: column, array or field with the group of each sample, such as a
    person, for `partition = "groups"`."""
    test: str = ""
    """With `kind = "table"`: column or array that marks the test set, with `test` and `train`, or 1 and 0."""
    ignore: tuple[str, ...] = ()
    """With `kind = "table"`: columns to ignore."""
    categories: tuple[str, ...] = ()
    """With `kind = "table"`: columns whose values are taken literally as categories or classes, even numbers
    and `NA`."""
    classes: tuple[Annotated[str, Field(coerce_numbers_to_str=True, min_length=1)], ...] = ()
    """With `kind = "table"`: all classes, including those that only later sites or rows have. If empty, the
    classes are those present at the start."""
    schema_from: str = ""
    """With a table on each device: `data.json` of an earlier run, whose columns, categories, classes and
    scaling are reused. If empty, the first devices agree on them."""
    allow_new_rows: bool = False
    """With data on each device: whether a restarted or resumed device may continue with changed data, which
    it encodes with the schema of the run."""
    missing: tuple[Annotated[str, Field(coerce_numbers_to_str=True)], ...] = ()
    """With `kind = "table"`: additional words or numbers that mean a missing value, such as -999."""
    match_case: bool = False
    """With `kind = "table"`: whether categories and classes are case-sensitive."""
    header: OrAuto[Annotated[int, Field(ge=0)]] = "auto"
    """With `kind = "table"`: number of the line with the column names, counted from 1. 0 means that there is
    no header."""
    columns: tuple[str, ...] = ()
    """With a table without a header: the column names. If empty, they are `column 1`, `column 2` and so
    on."""
    sheet: str = ""
    """With a workbook: name of the sheet. If empty, the sheet that has the labels is used."""
    separator: str = "auto"
    """With `kind = "table"`: the character between the cells of a text file, or `tab`. `auto` detects commas,
    semicolons, tabs, bars and spaces."""
    decimal: Literal["auto", ".", ","] = "auto"
    """With `kind = "table"`: the decimal separator, `.` or `,`; the other one then separates thousands.
    `auto` detects it."""
    quoting: Literal["auto", "csv", "none"] = "auto"
    """With `kind = "table"`: meaning of quotation marks. `csv`: they enclose cells. `none`: they are text, as
    in most TSV files. `auto` detects this."""
    date_format: str = ""
    """With `kind = "table"`: format of dates, such as `%d/%m/%Y`. If empty, it is detected for each
    column."""
    standardise: bool = True
    """With `kind = "table"`: whether each numeric column is scaled to mean 0 and standard deviation 1 over
    the training samples."""
    standardise_integers: bool = False
    """With an npz file or a custom data function: whether samples of integers, such as int16 waveforms,
    become floats with mean 0 and standard deviation 1. They always do for a custom model that fails on
    integers."""
    decoding_version: Annotated[int, Field(ge=1, le=DECODING_VERSION)] = DECODING_VERSION
    """With `kind = "table"`: version of the rules for reading it. 1, as up to release 0.4, leaves out unequal
    and nested lists, and keeps a row's final semicolon. A stored run keeps its version."""
    test_fraction: Annotated[float, Field(gt=0, lt=1)] = 0.2
    """With `kind = "digits"`, `"synthetic"` or your own data without a test set: fraction of the samples held
    out as the common test set."""
    test_by: Literal["samples", "groups"] = "samples"
    """With your own data without a test set: whether single `samples` or whole `groups` are held out. It does
    not apply to image folders."""
    max_samples: Annotated[int, Field(ge=0)] = 0
    """Maximum number of training samples of all devices together, drawn at random. 0 means no limit."""
    max_test_samples: Annotated[int, Field(ge=0)] = 0
    """Maximum number of samples in the common test set, drawn at random. 0 means no limit."""
    partition: OrOwn[Literal["iid", "dirichlet", "shards", "quantity", "groups"]] = "iid"
    """Partition of the training samples over the devices. `iid`: equal random shares. The others are non-IID.
    `dirichlet`: label skew. `shards`: shards of the data sorted by label. `quantity`: unequal amounts.
    `groups`: by the groups of the data set, such as persons."""
    dirichlet_alpha: Annotated[float, Field(gt=0, le=1e6)] = 0.5
    """With `partition = "dirichlet"` or `"quantity"`: concentration of the Dirichlet distribution. Smaller
    values give more skew."""
    shards_per_device: Annotated[int, Field(ge=1)] = 2
    """With `partition = "shards"`: number of shards per device."""
    min_samples_per_device: Annotated[int, Field(ge=1)] = 8
    """Minimum number of training samples of a device."""
    num_samples: Annotated[int, Field(ge=1, le=10_000_000)] = 2000
    """With `kind = "synthetic"`: number of samples, including the test set. With `"quadratic"`: number of
    losses. With `"sums"`: number of training problems."""
    num_features: Annotated[int, Field(ge=1, le=100_000)] = 64
    """With `kind = "synthetic"`: number of features per sample. With `"quadratic"`: number of parameters."""
    num_classes: Annotated[int, Field(ge=2, le=1000)] = 10
    """With `kind = "synthetic"`: number of classes."""
    options: Options = ()
    """Options of custom components; a file has them beside `kind`."""

    def _conflicts(self) -> Iterator[str]:
        if not re.fullmatch(r'auto|tab|(?!["\r\nA-Za-z0-9])[\x01-\x7f]', self.separator):
            yield f'data.separator = {self.separator!r}: must be "auto", "tab" or one ASCII symbol like ":"'

    @property
    def label_columns(self) -> tuple[str, ...]:
        """Columns of the labels, as far as they are named."""
        return tuple(filter(None, [self.label] if isinstance(self.label, str) else self.label))

    @property
    def text_columns(self) -> tuple[str, ...]:
        """Columns of the texts that a pretrained model classifies."""
        return tuple(filter(None, [self.text] if isinstance(self.text, str) else self.text))

    @property
    def is_users(self) -> bool:
        """Whether samples and labels come from the user."""
        return self.kind in IN_FILES or is_own(self.kind)

    @property
    def is_files(self) -> bool:
        """Whether the data set consists of images in files."""
        return self.kind in ("fashion_mnist", "cifar10")

    @property
    def is_downloaded(self) -> bool:
        """Whether the data set may have to be downloaded before a run."""
        return self.is_files or self.kind == "shakespeare"

    @property
    def num_train(self) -> int | None:
        """Training samples of all devices together; None if only the data set itself can tell."""
        if self.is_users or self.kind in ("quadratic", "python", "shakespeare", "text", "sums"):
            return None
        number = NUM_IMAGES.get(self.kind, self.num_samples)
        if not self.is_files:
            number -= max(1, round(number * self.test_fraction))
        return min(number, self.max_samples) if self.max_samples else number

    @property
    def image_side(self) -> int | None:
        """Side of an image in pixels; None if samples are not images."""
        return {"digits": 8, "fashion_mnist": 28, "cifar10": 32}.get(self.kind)


class Model(Section):
    """The neural network that every device trains; see docs/models.md."""

    kind: OrOwn[Literal["cnn", "mlp", "resnet20", "vit", "vector", "deepseek", "pretrained"]] = "cnn"
    """Architecture: `cnn` (convolutional network), `mlp` (multilayer perceptron), `resnet20`, `vit` (vision
    transformer), `vector` (plain parameters, for quadratic losses), `deepseek` (byte-level language model),
    or `pretrained` (a model of transformers)."""
    name: str = ""
    """With `kind = "pretrained"`: a model of the Hugging Face Hub, or a folder that exists on every host."""
    revision: str = ""
    """With a model of the Hugging Face Hub: commit, tag or branch. If empty, it is the newest at the time
    when the host first downloaded the model."""
    train: Literal["lora", "head", "all"] = "lora"
    """With `kind = "pretrained"`: the weights that are fine-tuned and sent. `lora`: LoRA adapters and the
    head of a classifier. `head`: only the head. `all`: all weights."""
    lora_rank: Annotated[int, Field(ge=1, le=4096)] = 8
    """With `train = "lora"`: rank of each adapter."""
    lora_alpha: Annotated[int, Field(ge=1)] = 16
    """With `train = "lora"`: each adapter is scaled by `lora_alpha / lora_rank`."""
    lora_layers: tuple[str, ...] = ()
    """With `train = "lora"`: name suffixes of the layers that get adapters, or `*` for all. If empty, these
    are the query and value projections, or all layers of a model without attention."""
    image_size: Annotated[int, Field(ge=0, le=4096)] = 0
    """With a pretrained image classifier: side in pixels to which images are resized. 0 uses the model's own
    size."""
    max_tokens: Annotated[int, Field(ge=0)] = 0
    """With a pretrained text classifier: number of tokens after which texts are truncated. 0 uses the model's
    own limit."""
    channels: Annotated[tuple[Annotated[int, Field(ge=1, le=4096)], ...], Field(min_length=1)] = (16, 32)
    """With `kind = "cnn"`: output channels of each convolution block. Each block except the first halves the
    image size, and a linear layer follows the last."""
    hidden: tuple[Annotated[int, Field(ge=1, le=100_000)], ...] = (64,)
    """With `kind = "mlp"`: width of each hidden layer. `[]` gives a linear model, such as softmax
    regression."""
    norm: Literal["group", "none"] = "group"
    """With `kind = "cnn"`, `"mlp"` or `"resnet20"`: `group` for GroupNorm after each layer, or `none`. There
    are 4 groups, or 1 if the channels are not a multiple of 4 or the layer has fewer than 16 values."""
    patch_size: Annotated[int, Field(ge=1, le=1024)] = 4
    """With `kind = "vit"`: side in pixels of the square patches. It must divide the side of an image."""
    width: Annotated[int, Field(ge=1, le=4096)] = 128
    """With `kind = "vit"`: embedding dimension."""
    depth: Annotated[int, Field(ge=1, le=100)] = 6
    """With `kind = "vit"`: number of transformer blocks."""
    heads: Annotated[int, Field(ge=1, le=256)] = 4
    """With `kind = "vit"`: number of attention heads per block. It must divide `width`."""
    start_from: str = ""
    """Run folder or `.safetensors` file with the initial parameters. From a run, each device takes those of
    the device with the same number; from a run with a server and without `model.local`, all take the global
    model, which for clusters is the weighted mean of the edge servers. If empty, all devices start from the
    same random parameters."""
    local: tuple[str, ...] = ()
    """Personalised parts, which each device trains but never sends: names of tensors or layers, or layer
    classes, with `*` as a wildcard. `["BatchNorm*"]` gives FedBN."""
    shared: tuple[str, ...] = ()
    """Parts that are averaged although they start without a gradient, because your code changes or unfreezes
    them later. Patterns are as in `local`."""
    size: Literal["pocket", "tiny", "small", "50m"] = "tiny"
    """With `kind = "deepseek"`: model size. `pocket`, `tiny`, `small` and `50m` have 62,000, 133,000, 818,000
    and 55 million parameters."""
    multi_token: bool = False
    """With `kind = "deepseek"`: whether to use multi-token prediction, in which an extra layer also predicts
    the byte after the next."""
    balance_step: Annotated[float, Field(ge=0, le=1)] = 0.01
    """With `kind = "deepseek"`: step by which the routing bias of an expert is moved against its load, after
    each local step."""
    balance_loss: Annotated[float, Field(ge=0, le=1)] = 0.0
    """With `kind = "deepseek"` and a size above `pocket`: weight of the experts' sequence-wise balance loss.
    DeepSeek-V3 uses 0.0001."""
    query_latent: Annotated[int, Field(ge=0, le=4096)] = 0
    """With `kind = "deepseek"`: latent dimension to which queries are compressed, as in DeepSeek-V3. 0
    disables the compression."""
    options: Options = ()
    """Options of a custom model; a file has them beside `kind`."""

    @property
    def is_pretrained(self) -> bool:
        """Whether transformers loads the model by its name."""
        return self.kind == "pretrained"

    @property
    def folder(self) -> str:
        """Folder of a pretrained model; empty for one of the hub, whose names begin otherwise."""
        return self.name if self.name.startswith(("/", ".")) else ""

    @property
    def takes_floats(self) -> bool:
        """Whether the model is known to take floats of one shape, and no tokens."""
        return self.kind in ("cnn", "mlp", "resnet20", "vit")


class TaskSection(Section):
    """The loss that devices minimise, and the metrics; for language models, see docs/language.md."""

    kind: OrOwn[
        Literal[
            "classification",
            "multilabel",
            "regression",
            "quadratic",
            "language",
            "solutions",
            "grpo",
            "distillation",
        ]
    ] = "classification"
    """`classification`: cross-entropy and accuracy. `multilabel`: 0 or 1 for each of several labels.
    `regression`: squared error. `quadratic`: a loss with a known minimum. `language`: bits per byte.
    `solutions`: supervised training on solved problems. `grpo`: reinforcement learning from rewards.
    `distillation`: training on the correct solutions of a teacher."""
    class_weights: Annotated[
        Annotated[Literal["none", "balanced"], Tag("word")]
        | Annotated[tuple[Annotated[float, Field(ge=1e-6, le=1e6)], ...], Tag("list")],
        _LIST_OR_WORD,
    ] = "none"
    """With `kind = "classification"`: factors on the training loss of each class, for imbalanced data.
    `balanced`: inversely proportional to the frequency of the class over all devices. A list has a weight for
    each class, in sorted order."""
    teacher: str = ""
    """With `kind = "distillation"`: the teacher's run folder, or the name of an earlier stage. Each device
    learns from the device with the same number."""
    reward: OrOwn[Literal["sums", "exact", "number"]] = "sums"
    """With `kind = "solutions"`, `"grpo"` or `"distillation"`: reward of a completion, which is at least 1 if
    it is correct. `exact`: it equals the answer. `number`: its last number does. `sums`: 1 for the answer and
    0.1 for the format of a sum, otherwise as `exact`. The mean of a custom reward becomes the score."""
    max_tokens: Annotated[int, Field(ge=0, le=65_536)] = 0
    """With `kind = "solutions"`, `"grpo"` or `"distillation"`: maximum number of tokens in a completion. 0
    means 256, or the rest of the line for sums and other lines of bytes."""
    chat_template: bool = True
    """With `kind = "solutions"`, `"grpo"` or `"distillation"`, and a pretrained or custom model: whether a
    prompt is formatted as the user's turn of a chat, if the tokenizer has a chat template."""
    prompts: Annotated[int, Field(ge=1, le=10_000)] = 8
    """With `kind = "grpo"`: number of prompts per round."""
    completions: Annotated[int, Field(ge=2, le=1024)] = 8
    """With `kind = "grpo"`: number of completions per prompt, which are compared as a group."""
    mean_over: Literal["tokens", "completions"] = "tokens"
    """With `kind = "grpo"`: whether the objective weights all `tokens` equally, or all `completions`, as in
    DeepSeekMath."""
    kl_penalty: Annotated[float, Field(ge=0, allow_inf_nan=False)] = 0.0
    """With `kind = "grpo"`: weight of the KL divergence from the initial model. DeepSeekMath uses 0.04."""
    options: Options = ()
    """Options of custom components; a file has them beside the components' names."""

    @property
    def balances_classes(self) -> bool:
        """Whether class weights are derived from the training data."""
        return self.kind == "classification" and self.class_weights == "balanced"

    @property
    def has_problems(self) -> bool:
        """Whether a language model solves problems, instead of continuing text."""
        return self.kind in ("solutions", "grpo", "distillation")


LocalSteps: TypeAlias = Annotated[
    Annotated[int, Field(ge=0, le=1_000_000), Tag("number")] | Annotated[Literal["adaptive"], Tag("word")],
    NUMBER_OR_WORD,
]


class Training(Section):
    """Local training between two exchanges."""

    loop: Literal["built_in", "script"] = "built_in"
    """`built_in`: Hearsay trains the model of this file. `script`: each device is a training script that
    calls `hearsay.join`. `hearsay launch` sets `script`."""
    local_steps: LocalSteps = 5
    """Number of local (minibatch) steps per device and round. With `adaptive`, each device chooses the number
    within its budgets."""
    local_epochs: Annotated[int, Field(ge=0, le=10_000)] = 0
    """Number of passes over a device's samples per round, instead of `local_steps`. The last batch of a pass
    may be incomplete. 0 uses `local_steps`."""
    averaging: Literal["normalised", "plain"] = "normalised"
    """With `local_steps = "adaptive"`: whether updates are `normalised` by the number of local steps before
    mixing, or `plain` parameters are mixed."""
    batch_size: Annotated[int, Field(ge=1)] = 32
    """Number of samples per local step; a device with fewer samples uses all of them. For a training script,
    it only sets the simulated cost of steps whose samples are not counted."""
    optimiser: OrOwn[Literal["sgd", "adamw"]] = "sgd"
    """Local optimiser: `sgd` or `adamw`. Its state stays on the device; only parameters are exchanged."""
    learning_rate: Annotated[float, Field(gt=0, allow_inf_nan=False)] = 0.1
    """Learning rate eta. AdamW needs a much smaller one than SGD, such as 0.001."""
    momentum: Annotated[float, Field(ge=0, lt=1)] = 0.0
    """With `optimiser = "sgd"`: momentum. Its buffer stays on the device."""
    reset_momentum: bool = False
    """With `optimiser = "sgd"` and momentum: whether the momentum buffer is reset in each round, as in
    DFedAvgM."""
    sam_radius: Annotated[float, Field(ge=0, allow_inf_nan=False)] = 0.0
    """Radius rho of sharpness-aware minimisation (SAM), as in DFedSAM; 0 disables it. A step uses the
    gradient at x + rho g / ||g||, and costs twice as much. Only its first pass updates BatchNorm
    statistics."""
    adamw_betas: tuple[Annotated[float, Field(ge=0, lt=1)], Annotated[float, Field(ge=0, lt=1)]] = (
        0.9,
        0.999,
    )
    """With `optimiser = "adamw"`: decay rates of the first and second moment."""
    schedule: OrOwn[Literal["constant", "linear", "cosine", "step", "inverse_time"]] = "constant"
    """Learning-rate schedule. `linear` and `cosine` decay to a tenth over all local steps of the run. In
    round t, `step` multiplies the rate by decay_factor ^ floor(t / decay_rounds), and `inverse_time` by
    1 / (1 + t / decay_rounds)."""
    decay_rounds: Annotated[int, Field(ge=1, le=10**9)] = 10
    """With `schedule = "step"`: number of rounds between two decays. With `"inverse_time"`: number of rounds
    after which the rate has halved."""
    decay_factor: Annotated[float, Field(gt=0, le=1)] = 0.5
    """With `schedule = "step"`: factor on the learning rate at each decay."""
    warmup_steps: Annotated[int, Field(ge=0)] = 0
    """Number of initial local steps in which the learning rate rises from zero."""
    clip_norm: Annotated[float, Field(gt=0)] = inf
    """Gradient clipping: maximum L2 norm of a gradient."""
    weight_decay: Annotated[float, Field(ge=0, allow_inf_nan=False)] = 0.0
    """Weight decay. With `optimiser = "sgd"` it is an L2 penalty, which adds weight_decay * x to the
    gradient. With `"adamw"` it is decoupled: each step subtracts learning_rate * weight_decay * x."""
    proximal: Annotated[float, Field(ge=0, allow_inf_nan=False)] = 0.0
    """Weight mu of FedProx's proximal term mu / 2 ||x - x_0||^2, where x_0 are the parameters at the start of
    the round. It limits client drift. Reported losses exclude it."""
    device_weights: Literal["equal", "samples"] = "equal"
    """Weight of each device in the objective: `equal`, or proportional to its number of `samples`."""
    allow_divergence: bool = False
    """Whether to accept settings that are known to diverge, and to count a run with non-finite parameters or
    losses as valid."""
    calibration_rounds: Annotated[int, Field(ge=0, le=MAX_CALIBRATION_ROUNDS)] = 0
    """Number of initial rounds in which devices also measure the constants of the convergence bounds, at the
    cost of three extra gradients each. `hearsay plan --from RUN` uses them."""
    evaluate: Annotated[
        Annotated[int, Field(ge=1), Tag("number")] | Annotated[Literal["all", "mean"], Tag("word")],
        NUMBER_OR_WORD,
    ] = "all"
    """Which models are evaluated during the run. `all`: that of every device. `mean`: the averaged model,
    once, outside simulated time and energy. A number: so many devices, drawn once. Every device is evaluated
    after its last round in any case."""
    evaluate_every: Annotated[int, Field(ge=0)] = 1
    """Number of rounds between evaluations on the test set. 0 evaluates only after the last round."""
    options: Options = ()
    """Options of a custom optimiser or schedule; a file has them beside its name."""

    @property
    def is_adaptive(self) -> bool:
        """Whether devices choose their number of local steps."""
        return self.local_steps == "adaptive"

    @property
    def has_constant_rate(self) -> bool:
        """Whether all local steps have the same learning rate."""
        return self.schedule == "constant" and not self.warmup_steps

    @property
    def gradients_per_step(self) -> int:
        """Gradients that a local step computes of its batch."""
        return 2 if self.sam_radius else 1

    @property
    def nominal_local_steps(self) -> int:
        """Local steps per round for planning: the number set, or 1 if devices choose it."""
        return 1 if self.local_steps == "adaptive" else self.local_steps

    def steps_per_round(self, num_samples: int) -> int:
        """Return the local steps per round of a device with so many samples; 1 if it chooses them."""
        return self.local_epochs * -(-num_samples // self.batch_size) or self.nominal_local_steps
