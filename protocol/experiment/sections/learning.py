"""Sections of an experiment about learning: the data, the model, and local training."""

import re
from collections.abc import Iterator
from math import inf
from typing import Annotated, Literal, TypeAlias

from pydantic import Discriminator, Field, Tag

from protocol.experiment.base.condition import When
from protocol.experiment.base.custom_component import Options, OrCustom, is_custom
from protocol.experiment.base.limits import MAX_CLIENTS
from protocol.experiment.base.section import NUMBER_OR_WORD, OrAuto, Section
from protocol.experiment.base.site_files import is_per_device

DECODING_VERSION = 2
MAX_CALIBRATION_ROUNDS = 10_000
NUM_IMAGES = {"digits": 1797, "fashion_mnist": 60_000, "cifar10": 50_000}
"""Images per data set: all images of `digits`, including the later test set; training images of the
others."""
IN_FILES = ("table", "image_folder", "leaf", "problems")
"""Kinds of the user's labelled data that need no code."""
EQUAL_REWARDS = "equal_rewards"
"""Metric of GRPO: share of the groups so far in which all completions had the same reward."""

_PROBLEMS = "kind = solutions|grpo|distillation"
_LIST_OR_WORD = Discriminator(lambda value: "list" if isinstance(value, list | tuple) else "word")
Names: TypeAlias = Annotated[
    Annotated[str, Tag("word")] | Annotated[tuple[str, ...], Tag("list")], _LIST_OR_WORD
]


class Data(Section):
    """The data set, and its partition over the devices; see `hearsay docs data` and `hearsay docs tables`."""

    kind: OrCustom[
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
    file: Annotated[str, When("kind = table|image_folder|leaf|problems|text")] = ""
    """Path of the data. A CSV, xlsx, Parquet or npz file for `table`, a folder for `image_folder` and `leaf`,
    any file for `text`, or JSON Lines of prompts and answers for `problems`. If the path contains `{device}`,
    each device has its own data; otherwise it must exist on every host."""
    test_file: Annotated[str, When("kind = table|image_folder|leaf|problems")] = ""
    """The test set. If the path contains `{device}`, each device has its own."""
    encoder: Annotated[
        OrCustom[Literal["none", "signal", "hashing", "pretrained"]], When("kind = table|image_folder")
    ] = "none"
    """A fixed function that turns each sample into a vector, once and at its site; the model trains on the
    vectors. `signal`: statistics and band energies of the windows in an npz file. `hashing`: hashed character
    n-grams of the columns in `text`. `pretrained`: the frozen network of `encoder_model`, for these columns
    or for images. See `hearsay docs encoders`."""
    encoder_model: Annotated[str, When("encoder = pretrained")] = ""
    """A model of the Hugging Face Hub, as `OWNER/MODEL` or `OWNER/MODEL@REVISION`, or a folder that exists on
    every host."""
    encoder_image_size: Annotated[
        int, Field(ge=0, le=4096), When("kind = image_folder", "encoder = pretrained")
    ] = 0
    """Side in pixels of the images that a pretrained encoder gets; 0 uses its own size. Half the side is
    about four times as fast, if the model accepts it."""
    image_size: Annotated[
        int,
        Field(ge=5, le=4096),
        When("kind = image_folder", "model.kind != pretrained", "encoder != pretrained"),
    ] = 32
    """Side in pixels to which the centre crop of each image is resized."""
    image_range: Annotated[
        tuple[Annotated[float, Field(ge=-1e38, le=1e38)], ...], When("kind = image_folder|custom")
    ] = ()
    """The two pixel values of image files or PIL images that are mapped to 0 and 1, such as `[0, 4095]`. If
    empty, they follow from the bit depth and the values of all images."""
    image_background: Annotated[
        OrAuto[Annotated[int, Field(ge=0, le=255)]], When("kind = image_folder|custom")
    ] = "auto"
    """Grey level of transparent pixels. `auto` is white, unless that would hide shapes."""
    context: Annotated[int, Field(ge=2, le=65_536), When("kind = python|shakespeare|text")] = 128
    """Context length, the number of bytes predicted in a sample."""
    terms: Annotated[int, Field(ge=2, le=100), When("kind = sums")] = 5
    """Number of digits that a problem adds up."""
    shown: Annotated[float, Field(ge=0, le=1), When("kind = sums")] = 0.4
    """Fraction of the solutions that show the running totals."""
    label: Annotated[Names, When("kind = table")] = ""
    """Column or array of the labels, or a list of columns. If empty, `label` or `y` is used."""
    text: Annotated[
        Names, When("kind = table", "encoder = hashing|pretrained|custom or model.kind = pretrained")
    ] = "text"
    """Column of the texts for an encoder or a pretrained classifier, or a list of two columns."""
    group: Annotated[str, When("kind = table|problems")] = ""
    """Column, array or field with each sample's group, such as a person. It is no feature. Validation holds
    out whole groups, and `test_by` and `partition` can use them."""
    min_groups: Annotated[int, Field(ge=1), When('group != ""')] = 1
    """A table with fewer groups is split by rows, with a warning."""
    time: Annotated[str, When("kind = table")] = ""
    """Column or array with the time of each row of a log. It may hold dates or numbers. Its only features are
    the cycles of the calendar that the rows cover. Without groups, validation holds out the latest rows."""
    test: Annotated[str, When("kind = table")] = ""
    """Column or array that marks the test set, with `test` and `train`, or 1 and 0."""
    ignore: Annotated[tuple[str, ...], When("kind = table")] = ()
    """Columns to ignore."""
    categories: Annotated[tuple[str, ...], When("kind = table")] = ()
    """Columns whose values are taken literally as categories or classes, even numbers and `NA`."""
    classes: Annotated[
        tuple[Annotated[str, Field(coerce_numbers_to_str=True, min_length=1)], ...],
        When("kind = table|image_folder|leaf"),
    ] = ()
    """All classes, including those that are rare at each site, or that only later sites or rows have. If
    empty, the classes are those present at the start."""
    schema_from: Annotated[str, When("kind = table")] = ""
    """A data dictionary (see `hearsay docs consortium`), or `data.json` of an earlier run. It fixes the
    columns, categories, classes and scaling. If empty, those of `model.start_from` are kept, or the first
    devices agree on them."""
    allow_new_rows: bool = False
    """With data on each device: whether a restarted or resumed device may continue with changed data, which
    it encodes with the schema of the run."""
    missing: Annotated[
        tuple[Annotated[str, Field(coerce_numbers_to_str=True)], ...], When("kind = table")
    ] = ()
    """Additional words or numbers that mean a missing value, such as -999."""
    match_case: Annotated[bool, When("kind = table")] = False
    """Whether categories and classes are case-sensitive."""
    header: Annotated[OrAuto[Annotated[int, Field(ge=0)]], When("kind = table")] = "auto"
    """Number of the line with the column names, counted from 1. 0 means that there is no header."""
    columns: Annotated[tuple[str, ...], When("kind = table")] = ()
    """Column names of a table without a header. If empty, they are `column 1`, `column 2` and so on."""
    sheet: Annotated[str, When("kind = table")] = ""
    """Name of the sheet in a workbook. If empty, the sheet that has the labels is used."""
    separator: Annotated[str, When("kind = table")] = "auto"
    """The character between the cells of a text file, or `tab`. `auto` detects commas, semicolons, tabs, bars
    and spaces."""
    decimal: Annotated[Literal["auto", ".", ","], When("kind = table")] = "auto"
    """The decimal separator, `.` or `,`; the other one then separates thousands. `auto` detects it."""
    quoting: Annotated[Literal["auto", "csv", "none"], When("kind = table")] = "auto"
    """Meaning of quotation marks. `csv`: they enclose cells. `none`: they are text, as in most TSV files.
    `auto` detects this."""
    date_format: Annotated[str, When("kind = table")] = ""
    """Format of dates, such as `%d/%m/%Y`. If empty, it is detected for each column."""
    standardise: Annotated[bool, When("kind = table")] = True
    """Whether each numeric column is scaled to mean 0 and standard deviation 1 over the training samples."""
    standardise_integers: Annotated[bool, When("kind = table|custom")] = False
    """Whether integer samples from an npz file or a data function, such as int16 waveforms, become floats
    with mean 0 and standard deviation 1. They always do for a custom model that fails on integers."""
    decoding_version: Annotated[int, Field(ge=1, le=DECODING_VERSION), When("kind = table")] = (
        DECODING_VERSION
    )
    """Version of the rules for reading a table. 1, as up to release 0.4, leaves out unequal and nested lists,
    and keeps a row's final semicolon. A stored run keeps its version."""
    test_fraction: Annotated[
        float,
        Field(gt=0, lt=1),
        When(
            'kind = digits|synthetic|image_folder|leaf|problems|custom or test = ""',
            'kind = digits|synthetic|custom or test_file = ""',
        ),
    ] = 0.2
    """Fraction of the samples held out as the common test set."""
    test_by: Annotated[Literal["samples", "groups", "time"], When("kind = table|leaf|problems|custom")] = (
        "samples"
    )
    """What is held out: random `samples`, whole `groups`, or the latest by `time`. It applies to data without
    a test set."""
    test_mix: Annotated[
        Literal["auto", "common", "own"], When("task.kind = classification|custom", "partition != groups")
    ] = "auto"
    """The rows of a common test set on which a device is scored. `common`: all. `own`: a part with its own
    mix of classes, since the test rows of each class are dealt out in proportion to the training rows of that
    class. `auto` is `own` with `model.local`. With data on each device, it has no effect."""
    holdout: Annotated[float, Field(ge=0, le=0.5), When("kind != quadratic")] = 0.0
    """Fraction of the training samples that replaces the test set: whole groups, the latest rows, or else
    random ones. In tuning on held-out rows, it applies only to the tuning runs, and 0 stands for 0.15."""
    max_samples: Annotated[int, Field(ge=0)] = 0
    """Maximum number of training samples of all devices together, drawn at random. 0 means no limit."""
    max_test_samples: Annotated[int, Field(ge=0)] = 0
    """Maximum number of samples in the common test set, drawn at random. 0 means no limit."""
    clients: Annotated[
        Annotated[int, Field(ge=0, le=MAX_CLIENTS), Tag("number")] | Annotated[Literal["all"], Tag("word")],
        NUMBER_OR_WORD,
    ] = 0
    """Number of clients among which the training samples are partitioned, for cross-device FedAvg. In each
    round, each device with data stands in for one of them, drawn from the seed; the others cost nothing.
    `all` makes a client of each group. With 0, each device is its own client."""
    partition: OrCustom[Literal["iid", "dirichlet", "shards", "quantity", "groups"]] = "iid"
    """Partition of the training samples over the devices. `iid`: equal random shares. The others are non-IID.
    `dirichlet`: label skew. `shards`: shards of the data sorted by label. `quantity`: unequal amounts.
    `groups`: by the groups of the data set, such as persons."""
    dirichlet_alpha: Annotated[float, Field(gt=0, le=1e6), When("partition = dirichlet|quantity")] = 0.5
    """Concentration of the Dirichlet distribution. Smaller values give more skew."""
    shards_per_device: Annotated[int, Field(ge=1), When("partition = shards")] = 2
    """Number of shards per device."""
    min_samples_per_device: Annotated[int, Field(ge=1)] = 8
    """Minimum number of training samples that a partition gives each device or client."""
    num_samples: Annotated[int, Field(ge=1, le=10_000_000), When("kind = synthetic|quadratic|sums")] = 2000
    """Number of synthetic samples including the test set, of quadratic losses, or of training problems."""
    num_features: Annotated[int, Field(ge=1, le=100_000), When("kind = synthetic|quadratic")] = 64
    """Number of features per synthetic sample, or of parameters of a quadratic loss."""
    num_classes: Annotated[int, Field(ge=2, le=1000), When("kind = synthetic")] = 10
    """Number of classes."""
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
        """Columns of the texts for an encoder or a pretrained classifier."""
        return tuple(filter(None, [self.text] if isinstance(self.text, str) else self.text))

    @property
    def holder(self) -> str:
        """What messages call the owner of a part of the samples."""
        return "client" if self.clients else "device"

    @property
    def has_encoder(self) -> bool:
        """Whether a fixed function turns the samples into vectors."""
        return self.encoder != "none"

    @property
    def pretrained_encoder(self) -> "EncoderModel | None":
        """The frozen network that encodes the samples, if there is one."""
        if self.encoder != "pretrained":
            return None
        whole = EncoderModel(kind="pretrained", name=self.encoder_model, image_size=self.encoder_image_size)
        name, _, revision = self.encoder_model.partition("@")
        return whole if whole.folder else whole.model_copy(update={"name": name, "revision": revision})

    @property
    def is_array(self) -> bool:
        """Whether the samples are an array in an npz file, rather than named columns."""
        return self.kind == "table" and self.file.lower().endswith(".npz")

    @property
    def is_users(self) -> bool:
        """Whether samples and labels come from the user."""
        return self.kind in IN_FILES or is_custom(self.kind)

    @property
    def has_own_test_files(self) -> bool:
        """Whether each device takes its test samples from a file of its own."""
        return is_per_device(self.file if self.holdout else self.test_file or self.file)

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
        if self.holdout:
            number -= max(1, round(number * self.holdout))
        return min(number, self.max_samples) if self.max_samples else number

    @property
    def image_side(self) -> int | None:
        """Side of an image in pixels; None if samples are not images."""
        return {"digits": 8, "fashion_mnist": 28, "cifar10": 32}.get(self.kind)


class Model(Section):
    """The neural network that every device trains; see `hearsay docs data`."""

    kind: OrCustom[
        Literal["cnn", "mlp", "tabular", "resnet20", "vit", "vector", "deepseek", "pretrained"]
    ] = "cnn"
    """Architecture: `cnn` (convolutional network), `mlp` (multilayer perceptron), `tabular` (an MLP for
    tables, with embedded numbers and scaled labels), `resnet20`, `vit` (vision transformer), `vector` (plain
    parameters, for quadratic losses), `deepseek` (byte-level language model),
    or `pretrained` (a model of transformers)."""
    name: Annotated[str, When("kind = pretrained")] = ""
    """A model of the Hugging Face Hub, or a folder that exists on every host."""
    revision: Annotated[str, When("kind = pretrained")] = ""
    """Commit, tag or branch on the Hugging Face Hub. If empty, it is the newest at the time when the host
    first downloaded the model."""
    train: Annotated[Literal["lora", "head", "all"], When("kind = pretrained")] = "lora"
    """The weights that are fine-tuned and sent. `lora`: LoRA adapters and the head of a classifier. `head`:
    only the head. `all`: all weights."""
    lora_rank: Annotated[int, Field(ge=1, le=4096), When("kind = pretrained", "train = lora")] = 8
    """Rank of each adapter."""
    lora_alpha: Annotated[int, Field(ge=1), When("kind = pretrained", "train = lora")] = 16
    """Each adapter is scaled by `lora_alpha / lora_rank`."""
    lora_layers: Annotated[tuple[str, ...], When("kind = pretrained", "train = lora")] = ()
    """Name suffixes of the layers that get adapters, or `*` for all. If empty, these are the query and value
    projections, or all layers of a model without attention."""
    image_size: Annotated[int, Field(ge=0, le=4096), When("kind = pretrained")] = 0
    """Side in pixels to which images are resized for an image classifier. 0 uses the model's own size."""
    max_tokens: Annotated[int, Field(ge=0), When("kind = pretrained")] = 0
    """Number of tokens after which a text classifier truncates texts. 0 uses the model's own limit."""
    channels: Annotated[
        tuple[Annotated[int, Field(ge=1, le=4096)], ...], Field(min_length=1), When("kind = cnn")
    ] = (16, 32)
    """Output channels of each convolution block. Each block except the first halves the image size, and a
    linear layer follows the last."""
    hidden: Annotated[tuple[Annotated[int, Field(ge=1, le=100_000)], ...], When("kind = mlp|tabular")] = (64,)
    """Width of each hidden layer. `[]` gives a linear model, such as softmax regression."""
    norm: Annotated[Literal["group", "none"], When("kind = cnn|mlp|resnet20")] = "group"
    """Normalisation: `group` for GroupNorm after each layer, or `none`. There are 4 groups, or 1 if the
    channels are not a multiple of 4 or the layer has fewer than 16 values."""
    scale_labels: Annotated[bool, When("kind = mlp", "task.kind = regression", "data.standardise = true")] = (
        True
    )
    """Whether the model scales the labels of a regression, as `tabular` always does. Training then does not
    depend on their unit."""
    damp_gradients: Annotated[bool, When("kind = tabular")] = False
    """Whether to adapt the model to SGD. Its linear part and its feature selection are amplified for Adam,
    and SGD trains them badly unless their gradients are scaled down."""
    patch_size: Annotated[int, Field(ge=1, le=1024), When("kind = vit")] = 4
    """Side in pixels of the square patches. It must divide the side of an image."""
    width: Annotated[int, Field(ge=1, le=4096), When("kind = vit")] = 128
    """Embedding dimension."""
    depth: Annotated[int, Field(ge=1, le=100), When("kind = vit")] = 6
    """Number of transformer blocks."""
    heads: Annotated[int, Field(ge=1, le=256), When("kind = vit")] = 4
    """Number of attention heads per block. It must divide `width`."""
    start_from: str = ""
    """Run folder, exported model or `.safetensors` file with the initial parameters. From a run, each device
    takes those of the device with the same number; from a run with a server and without `model.local`, all
    take the global model, which for clusters is the weighted mean of the edge servers. If empty, all devices
    start from the same random parameters."""
    local: tuple[str, ...] = ()
    """Personalised parts, which each device trains but never sends: names of tensors or layers, or layer
    classes, with `*` as a wildcard. `<last>` stands for the last layer, and `<norms>` for all normalisation
    layers. For a layer that a script adds after `hearsay.join`, begin the name with `+`; such a layer is not
    stored."""
    shared: tuple[str, ...] = ()
    """Parts that are averaged although they start without a gradient, because your code changes or unfreezes
    them later. Patterns are as in `local`."""
    size: Annotated[Literal["pocket", "tiny", "small", "50m"], When("kind = deepseek")] = "tiny"
    """Model size. `pocket`, `tiny`, `small` and `50m` have 62,000, 133,000, 818,000 and 55 million
    parameters."""
    multi_token: Annotated[bool, When("kind = deepseek")] = False
    """Whether to use multi-token prediction, in which an extra layer also predicts the byte after the
    next."""
    balance_step: Annotated[float, Field(ge=0, le=1), When("kind = deepseek")] = 0.01
    """Step by which the routing bias of an expert is moved against its load, after each local step."""
    balance_loss: Annotated[float, Field(ge=0, le=1), When("kind = deepseek", "size = tiny|small|50m")] = 0.0
    """Weight of the experts' sequence-wise balance loss. DeepSeek-V3 uses 0.0001."""
    query_latent: Annotated[int, Field(ge=0, le=4096), When("kind = deepseek")] = 0
    """Latent dimension to which queries are compressed, as in DeepSeek-V3. 0 disables the compression."""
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
        return self.kind in ("cnn", "mlp", "tabular", "resnet20", "vit")


class EncoderModel(Model):
    """The network of `data.encoder_model`, which is loaded in the same way as that of `model.name`."""


class TaskSection(Section):
    """The loss that devices minimise, and the metrics; for language models, see `hearsay docs language`."""

    kind: OrCustom[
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
    """Learning task. `classification`: cross-entropy and accuracy. `multilabel`: 0 or 1 for each of several
    labels. `regression`: squared error. `quadratic`: a loss with a known minimum. `language`: bits per byte.
    `solutions`: supervised training on solved problems. `grpo`: reinforcement learning from rewards.
    `distillation`: training on the correct solutions of a teacher."""
    class_weights: Annotated[
        Annotated[Literal["none", "balanced"], Tag("word")]
        | Annotated[tuple[Annotated[float, Field(ge=1e-6, le=1e6)], ...], Tag("list")],
        _LIST_OR_WORD,
        When("kind = classification"),
    ] = "none"
    """Factors on the training loss of each class, for imbalanced data. `balanced`: inversely proportional to
    the frequency of the class over all devices. A list has a weight for each class, in sorted order."""
    decision_rule: Annotated[
        Literal["most_likely", "balanced"], When("kind = classification", "class_weights = none")
    ] = "most_likely"
    """Which class is predicted. `balanced`: the one with the highest probability relative to its frequency,
    which maximises balanced accuracy. Unlike class weights, this does not distort the probabilities."""
    teacher: Annotated[str, When("kind = distillation")] = ""
    """The teacher's run folder, or the name of an earlier stage. Each device learns from the device with the
    same number."""
    reward: Annotated[OrCustom[Literal["sums", "exact", "number"]], When(_PROBLEMS)] = "sums"
    """Reward of a completion, which is at least 1 if it is correct. `exact`: it equals the answer. `number`:
    its last number does. `sums`: 1 for the answer and 0.1 for the format of a sum, otherwise as `exact`. The
    mean of a custom reward becomes the score."""
    max_tokens: Annotated[int, Field(ge=0, le=65_536), When(_PROBLEMS)] = 0
    """Maximum number of tokens in a completion. 0 means 256, or the rest of the line for sums and other lines
    of bytes."""
    chat_template: Annotated[bool, When(_PROBLEMS, "model.kind = pretrained|custom")] = True
    """Whether a prompt is formatted as the user's turn of a chat, if the tokenizer has a chat template."""
    prompts: Annotated[int, Field(ge=1, le=10_000), When("kind = grpo")] = 8
    """Number of prompts per round."""
    completions: Annotated[int, Field(ge=2, le=1024), When("kind = grpo")] = 8
    """Number of completions per prompt, which are compared as a group."""
    mean_over: Annotated[Literal["tokens", "completions"], When("kind = grpo")] = "tokens"
    """Whether the objective weights all `tokens` equally, or all `completions`, as in DeepSeekMath."""
    kl_penalty: Annotated[float, Field(ge=0, allow_inf_nan=False), When("kind = grpo")] = 0.0
    """Weight of the KL divergence from the initial model. DeepSeekMath uses 0.04."""
    options: Options = ()
    """Options of custom components; a file has them beside the components' names."""

    @property
    def balances_classes(self) -> bool:
        """Whether class weights are derived from the training data."""
        return self.kind == "classification" and self.class_weights == "balanced"

    @property
    def balances_decisions(self) -> bool:
        """Whether the predicted class depends on the frequencies of the classes."""
        return (
            self.kind == "classification"
            and self.class_weights == "none"
            and self.decision_rule == "balanced"
        )

    @property
    def favours_rare_classes(self) -> bool:
        """Whether accuracy is traded for the recall of rare classes."""
        return self.kind == "classification" and (self.class_weights != "none" or self.balances_decisions)

    @property
    def has_problems(self) -> bool:
        """Whether a language model solves problems, instead of continuing text."""
        return self.kind in ("solutions", "grpo", "distillation")


LocalSteps: TypeAlias = Annotated[
    Annotated[int, Field(ge=0, le=1_000_000), Tag("number")]
    | Annotated[tuple[Annotated[int, Field(ge=0, le=1_000_000)], ...], Field(min_length=1), Tag("list")]
    | Annotated[Literal["adaptive"], Tag("word")],
    Discriminator(lambda value: {str: "word", list: "list", tuple: "list"}.get(type(value), "number")),
]
_UNEQUAL_STEPS = When(
    "local_steps = adaptive or policy.kind = custom",
    "local_steps = adaptive or aggregation.kind = tree|ring|auto",
)


class Training(Section):
    """Local training between two exchanges."""

    loop: Literal["built_in", "script"] = "built_in"
    """Training loop. `built_in`: Hearsay trains the model of this file. `script`: each device is a training
    script that calls `hearsay.join`. `hearsay launch` sets `script`."""
    local_steps: Annotated[LocalSteps, When("local_epochs = 0")] = 5
    """Number of local (minibatch) steps per device and round, or a list with one number for each device.
    With `adaptive`, each device chooses the number within its budgets."""
    local_epochs: Annotated[int, Field(ge=0, le=10_000)] = 0
    """Number of passes over a device's samples per round, instead of `local_steps`. The last batch of a pass
    may be incomplete. 0 uses `local_steps`."""
    max_round_steps: Annotated[int, Field(ge=0, le=1_000_000), When("local_epochs != 0")] = 0
    """Most local steps that `local_epochs` may take in a round. A device with more samples continues its pass
    in the next round. 0 sets no limit."""
    local_wall_s: Annotated[float, Field(gt=0), When("local_epochs != 0 or local_steps != 0|1")] = inf
    """Wall-clock time after which a device ends the local steps of a round, if it has not taken them all [s].
    Slow devices then take fewer steps instead of making the others wait. Such a run depends on the speed of
    its hosts, so it does not repeat bit for bit."""
    step_rule: Annotated[Literal["bound", "fitted"], When("local_steps = adaptive")] = "bound"
    """Rule for adaptive local steps. `bound`: spread the budgets over all `rounds`, but take no more steps
    than the bound with the constants of `[theory]` allows. `fitted`: measure the drift in the first rounds,
    and choose the steps and up to `rounds` rounds so that the budgets are spent."""
    averaging: Annotated[Literal["normalised", "plain"], _UNEQUAL_STEPS] = "normalised"
    """Whether updates are `normalised` by the number of local steps before mixing, or `plain` parameters are
    mixed. Normalised updates are as short as the weakest devices allow. With `plain` and the fitted rule, a
    weak device trains less often or leaves, unless the others need it as a relay."""
    batch_size: Annotated[int, Field(ge=1)] = 32
    """Number of samples per local step; a device with fewer samples uses all of them. For a training script,
    it only sets the simulated cost of steps whose samples are not counted."""
    precision: Literal["float32", "tf32", "bfloat16"] = "float32"
    """Arithmetic of the local steps. `float32` is reproducible. `tf32` lets GPUs use TensorFloat-32, fused
    attention and cuDNN's fastest kernels. `bfloat16` also computes the loss under autocast, on the CPU too.
    Parameters, exchanges and simulated costs stay as they are."""
    channels_last: bool = True
    """Whether the built-in tasks on a CPU pass images channels-last to a model with convolutions, which is
    faster. A trial on a copy of the model must first train without an error, and give the same outputs. Turn
    it off if a rarely used branch of the model needs the usual layout, as `view` does."""
    optimiser: OrCustom[Literal["sgd", "adamw"]] = "sgd"
    """Local optimiser: `sgd` or `adamw`. Its state stays on the device; only parameters are exchanged."""
    learning_rate: Annotated[float, Field(gt=0, allow_inf_nan=False)] = 0.1
    """Learning rate eta. AdamW needs a much smaller one than SGD, such as 0.001."""
    momentum: Annotated[float, Field(ge=0, lt=1)] = 0.0
    """Momentum of `sgd`. Its buffer stays on the device."""
    reset_momentum: Annotated[
        bool, When("momentum != 0", "optimiser = sgd", "local_steps != adaptive or averaging = plain")
    ] = False
    """Whether the momentum buffer is reset in each round, as in DFedAvgM."""
    sam_radius: Annotated[float, Field(ge=0, allow_inf_nan=False)] = 0.0
    """Radius rho of sharpness-aware minimisation (SAM), as in DFedSAM; 0 disables it. A step uses the
    gradient at x + rho g / ||g||, and costs twice as much. Only its first pass updates BatchNorm
    statistics."""
    adamw_betas: Annotated[
        tuple[Annotated[float, Field(ge=0, lt=1)], Annotated[float, Field(ge=0, lt=1)]],
        When("optimiser = adamw"),
    ] = (0.9, 0.999)
    """Decay rates of the first and second moment."""
    schedule: OrCustom[Literal["constant", "linear", "cosine", "step", "inverse_time"]] = "constant"
    """Learning-rate schedule. `linear` and `cosine` decay to a tenth over all local steps of the run. In
    round t, `step` multiplies the rate by decay_factor ^ floor(t / decay_rounds), and `inverse_time` by
    1 / (1 + t / decay_rounds)."""
    decay_rounds: Annotated[int, Field(ge=1, le=10**9), When("schedule = step|inverse_time")] = 10
    """Number of rounds between two decays of `step`, or after which `inverse_time` has halved the rate."""
    decay_factor: Annotated[float, Field(gt=0, le=1), When("schedule = step")] = 0.5
    """Factor on the learning rate at each decay."""
    warmup_steps: Annotated[int, Field(ge=0)] = 0
    """Number of initial local steps in which the learning rate rises from zero."""
    clip_norm: Annotated[float, Field(gt=0)] = inf
    """Gradient clipping: maximum L2 norm of a gradient."""
    weight_decay: Annotated[float, Field(ge=0, allow_inf_nan=False)] = 0.0
    """Weight decay. With `optimiser = "sgd"` it is an L2 penalty, which adds weight_decay * x to the
    gradient. With `"adamw"` it is decoupled: each step subtracts learning_rate * weight_decay * x."""
    proximal: Annotated[
        float, Field(ge=0, allow_inf_nan=False), When("local_epochs != 0 or local_steps != 1")
    ] = 0.0
    """Weight mu of FedProx's proximal term mu / 2 ||x - x_0||^2, where x_0 are the parameters at the start of
    the round. It limits client drift. Reported losses exclude it."""
    device_weights: Annotated[Literal["equal", "samples"], When("aggregation.kind != none")] = "equal"
    """Weight of each device in the objective: `equal`, or proportional to its number of `samples`. A
    script passes that number to `hearsay.join`."""
    allow_divergence: bool = False
    """Whether to accept settings that are known to diverge, and to count a run with non-finite parameters or
    losses as valid."""
    calibration_rounds: Annotated[int, Field(ge=0, le=MAX_CALIBRATION_ROUNDS)] = 0
    """Number of initial rounds in which devices also measure the constants of the convergence bounds, at the
    cost of three extra gradients each. `hearsay plan --from RUN` uses them."""
    evaluate: Annotated[
        Annotated[int, Field(ge=1), Tag("number")] | Annotated[Literal["split", "all", "mean"], Tag("word")],
        NUMBER_OR_WORD,
    ] = "split"
    """Which models are evaluated during the run. `all`: that of every device. `split`: the same, but in a
    classification each device scores only its part of a common test set. `mean`: the averaged model, once,
    outside simulated time and energy; the coordinator receives the models for it. A number: so many devices,
    drawn once. After its last round, every device is evaluated on its whole test set in any case."""
    evaluate_every: Annotated[int, Field(ge=0)] = 1
    """Number of rounds between evaluations on the test set. 0 evaluates only after the last round."""
    options: Options = ()
    """Options of a custom optimiser or schedule; a file has them beside its name."""

    @property
    def is_adaptive(self) -> bool:
        """Whether devices choose their number of local steps."""
        return self.local_steps == "adaptive"

    @property
    def is_timed(self) -> bool:
        """Whether the wall clock may end the local steps of a round."""
        return self.local_wall_s < inf

    @property
    def is_fitted(self) -> bool:
        """Whether devices also choose the number of rounds."""
        return self.is_adaptive and self.step_rule == "fitted"

    @property
    def is_fitted_plain(self) -> bool:
        """Whether the fitted rule averages plain updates, so that a weak device limits no other."""
        return self.is_fitted and self.averaging == "plain"

    @property
    def has_constant_rate(self) -> bool:
        """Whether all local steps have the same learning rate."""
        return self.schedule == "constant" and not self.warmup_steps

    @property
    def gradients_per_step(self) -> int:
        """Gradients that a local step computes of its batch."""
        return 2 if self.sam_radius else 1

    @property
    def lists_steps(self) -> bool:
        """Whether each device has its own number of local steps."""
        return isinstance(self.local_steps, tuple)

    @property
    def nominal_local_steps(self) -> int:
        """Local steps per round for planning: the largest number set, or 1 if devices choose it."""
        if isinstance(self.local_steps, tuple):
            return max(self.local_steps)
        return 1 if self.local_steps == "adaptive" else self.local_steps

    @property
    def fewest_local_steps(self) -> int:
        """The smallest number of local steps that is set for any device, or 1 if devices choose it."""
        return min(self.local_steps) if isinstance(self.local_steps, tuple) else self.nominal_local_steps

    def steps_per_round(self, num_samples: int, device: int | None = None) -> int:
        """Return the local steps per round of a device with `num_samples` samples; 1 if they are adaptive.

        If `local_steps` is a list and `device` is None, the largest entry is used.
        """
        if isinstance(self.local_steps, tuple) and device is not None and not self.local_epochs:
            return self.local_steps[device]
        steps = self.local_epochs * self.steps_per_epoch(num_samples)
        return min(steps, self.max_round_steps or steps) or self.nominal_local_steps

    def steps_per_epoch(self, num_samples: int) -> int:
        """Return the steps of one pass over so many samples, whose last batch may be incomplete."""
        return -(-num_samples // self.batch_size)

    def epochs_per_round(self, num_samples: int) -> float:
        """Return the number of epochs over `num_samples` samples in one round, if `local_epochs` is set."""
        return self.steps_per_round(num_samples) / max(self.steps_per_epoch(num_samples), 1)
